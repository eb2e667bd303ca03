// The line that resizes the tree: https://www.w3.org/WAI/ARIA/apg/patterns/windowsplitter/
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { html } from "./html.js";

const STORED = "tree-width";
const DEFAULT_PX = 320;
const MIN_PX = 220;
const MAX_PX = 800;
const DETAIL_PX = 480; // at least, for what is selected
const STEP_PX = 20;

function useWindowWidth() {
  const [width, setWidth] = useState(innerWidth);
  useLayoutEffect(() => {
    const update = () => setWidth(innerWidth);
    addEventListener("resize", update);
    return () => removeEventListener("resize", update);
  }, []);
  return width;
}

/** Belongs between the two sections of a `.split`. @param {{controls: string}} properties the ID of the first one */
export function Splitter({ controls }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  // A narrow window does not change this, so the tree is as wide as before when the window grows again.
  const [wanted, setWanted] = useState(() => Number(localStorage.getItem(STORED)) || DEFAULT_PX);
  const max = Math.max(MIN_PX, Math.min(MAX_PX, useWindowWidth() - DETAIL_PX));
  const limited = (/** @type {number} */ pixels) => Math.round(Math.max(MIN_PX, Math.min(max, pixels)));
  const width = limited(wanted);
  useLayoutEffect(() => element.current?.parentElement?.style.setProperty("--tree-width", `${width}px`), [width]);

  /** @param {number} pixels */
  const resize = (pixels) => {
    setWanted(limited(pixels));
    localStorage.setItem(STORED, String(limited(pixels)));
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    /** @type {Record<string, number>} */
    const widths = {
      ArrowLeft: width - STEP_PX,
      ArrowRight: width + STEP_PX,
      Home: MIN_PX,
      End: max,
      Enter: DEFAULT_PX,
    };
    if (!widths[event.key] || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    resize(widths[event.key]);
  };
  /** @param {PointerEvent} event */
  const grab = (event) => event.button === 0 && element.current?.setPointerCapture(event.pointerId);
  /** @param {PointerEvent} event */
  const drag = (event) => element.current?.hasPointerCapture(event.pointerId) && resize(event.clientX);
  return html`<div ref=${element} class="splitter" role="separator" tabindex="0" aria-orientation="vertical"
    aria-label="Tree width" aria-controls=${controls} aria-valuemin=${MIN_PX} aria-valuemax=${max}
    aria-valuenow=${width} aria-valuetext="${width} pixels" title="Drag to resize, double-click to reset"
    onKeyDown=${press} onPointerDown=${grab} onPointerMove=${drag} onDblClick=${() => resize(DEFAULT_PX)}></div>`;
}
