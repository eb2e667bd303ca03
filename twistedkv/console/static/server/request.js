// Single requests to the server of this page, and their errors.
import { session } from "./session.js";

/** A refusal of the cluster or of this page's server. `code` is one of gRPC, see {@link Code}. */
export class ApiError extends Error {
  /** @param {string} message @param {number} code */
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

/** The codes of gRPC that the page treats specially. */
export const Code = {
  NOT_FOUND: 5,
  PERMISSION_DENIED: 7,
  ABORTED: 10,
  OUT_OF_RANGE: 11,
  UNIMPLEMENTED: 12,
  UNAVAILABLE: 14,
  UNAUTHENTICATED: 16,
};

export const NO_RESPONSE = "The console server is not responding. If you have stopped the console, start it again.";

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @param {unknown} error @param {number} code see {@link Code} */
export const hasCode = (error, code) => error instanceof ApiError && error.code === code;

/** Whether the page itself has aborted the request. @param {unknown} error */
export const isAborted = (error) => error instanceof Error && error.name === "AbortError";

/** Throw the error for a request without a response. @param {unknown} error @returns {never} */
export function explain(error) {
  throw isAborted(error) ? error : new ApiError(NO_RESPONSE, Code.UNAVAILABLE);
}

/** Send a request. @param {string} path @param {object} parameters @param {AbortSignal} [signal] */
export async function request(path, parameters, signal) {
  const headers = new Headers({ "content-type": "application/json", "x-twistedkv-console": "1" });
  // The server refuses the request if another user has signed in since the page was loaded.
  if (session.version && path !== "session") headers.set("x-twistedkv-user", encodeURIComponent(session.user));
  const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(parameters), signal }).catch(
    explain,
  );
  if (!response.ok) {
    const answer = await response.json().catch(() => ({}));
    throw new ApiError(answer.message ?? response.statusText, answer.code);
  }
  return response;
}
