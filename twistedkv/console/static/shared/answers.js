// Answers and typed text that a component waits for.
import { useEffect, useState } from "preact/hooks";

const SETTLE_MS = 150; // without typing or sliding

/**
 * The answer of `ask`, which is called again when one of `inputs` changes. An answer for earlier inputs is dropped.
 * @template T
 * @param {(signal: AbortSignal) => Promise<T>} ask
 * @param {unknown[]} inputs
 * @returns {[T | undefined, string]} the latest answer, and the error if the latest call has failed
 */
export function useAnswer(ask, inputs) {
  const [answer, setAnswer] = useState({ value: /** @type {T | undefined} */ (undefined), error: "" });
  useEffect(() => {
    const request = new AbortController();
    /** @param {{value?: T, error: string}} news */
    const show = (news) => request.signal.aborted || setAnswer((before) => ({ ...before, ...news }));
    ask(request.signal).then(
      (value) => show({ value, error: "" }),
      (error) => show({ error: error.message }),
    );
    return () => request.abort();
  }, inputs);
  return [answer.value, answer.error];
}

/** A value as it was when it last stayed the same for a moment. @template T @param {T} value */
export function useSettled(value) {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const waiting = setTimeout(() => setSettled(value), SETTLE_MS);
    return () => clearTimeout(waiting);
  }, [value]);
  return settled;
}
