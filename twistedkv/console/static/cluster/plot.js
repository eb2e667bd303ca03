// A small plot of one value of all members over time.
import { useState } from "preact/hooks";
import { html } from "../shared/html.js";
import { clockLabel, durationLabel, numberLabel } from "../shared/labels.js";

const WIDTH = 320;
const HEIGHT = 96;
const GAP_S = 8; // if no sample covers more than this time, a line is interrupted
const LINES = 6; // colours in style.css

/** The smallest "round" number that is not below `value`. @param {number} value */
function roundUp(value) {
  if (value <= 0) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 5].find((factor) => factor * unit >= value * 0.9999) ?? 10) * unit;
}

/** @param {number | null} value */
function valueLabel(value) {
  if (value === null) return "–";
  if (value >= 100) return numberLabel(Math.round(value));
  return value === 0 ? "0" : value.toFixed(value < 10 ? 1 : 0);
}

/** @param {number | null} value @param {string} unit */
function amountLabel(value, unit) {
  return valueLabel(value) + (value === null ? "" : unit === "per second" ? "/s" : ` ${unit}`);
}

/**
 * The line through the samples, which are [x, y], or null where there is no value.
 * @param {(number[] | null)[]} points
 */
function pathOf(points) {
  let command = "M";
  let path = "";
  for (const point of points) {
    if (point) path += `${command}${point[0].toFixed(1)} ${point[1].toFixed(1)}`;
    command = point ? "L" : "M";
  }
  return path.replace(/M(\S+ \S+)(?=M|$)/g, "M$1h0.1"); // a single sample is a dot
}

/**
 * @param {object} options
 * @param {string} options.title
 * @param {string} options.unit
 * @param {string} options.hint what is measured
 * @param {server.Measure} options.value its name in the samples
 * @param {string} options.empty the text when there is no value at all
 * @param {server.Member[]} options.members `number` selects the colour
 * @param {server.Sample[]} options.samples at least one
 */
export function Plot({ title, unit, hint, value, empty, members, samples }) {
  const [chosen, setChosen] = useState(/** @type {number | null} */ (null)); // a time, when somebody points at it
  const end = samples[samples.length - 1].time;
  /** @param {server.Sample} sample @param {server.Member} member */
  const valueIn = (sample, { id }) => sample.members[id]?.[value] ?? null;
  const highest = Math.max(0, ...samples.flatMap((sample) => members.map((member) => valueIn(sample, member) ?? 0)));
  const top = roundUp(highest);
  const minutes = Math.max(1, Math.ceil((end - samples[0].time) / 60));
  const length = durationLabel(minutes * 60);
  const x = (/** @type {number} */ time) => WIDTH * (1 - (end - time) / (minutes * 60));
  const y = (/** @type {number} */ value) => HEIGHT - (value / top) * (HEIGHT - 4) - 1;
  const hasData = samples.some((sample) => members.some((member) => valueIn(sample, member) !== null));
  const later = chosen === null ? -1 : samples.findIndex((sample) => sample.time >= chosen);
  const nearest = later < 0 ? samples.length - 1 : later;
  const shown = samples[nearest];
  const clock = clockLabel(Date.now() / 1000 - (end - shown.time));
  const values = members.map((member) => `${member.name} ${valueLabel(valueIn(shown, member))}`).join(", ");

  /** @param {EventAt<HTMLElement, PointerEvent>} event */
  const point = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    setChosen(end - minutes * 60 * (1 - (event.clientX - box.left) / box.width));
  };
  /** @param {KeyboardEvent} event */
  const step = (event) => {
    const move = {
      ArrowLeft: -1,
      ArrowRight: 1,
      PageUp: -30,
      PageDown: 30,
      Home: -samples.length,
      End: samples.length,
    }[event.key];
    if (!move) return;
    event.preventDefault();
    setChosen(samples[Math.min(samples.length - 1, Math.max(0, nearest + move))].time);
  };
  const lines = members.map((member) => {
    const points = samples.flatMap((sample, position) => {
      const height = valueIn(sample, member);
      const place = height === null ? null : [x(sample.time), y(height)];
      return position && sample.time - sample.span - samples[position - 1].time > GAP_S ? [null, place] : [place];
    });
    return html`<path class="line line-${member.number % LINES}" d=${pathOf(points)} />`;
  });
  return html`<figure class="plot card">
    <figcaption><h3>${title}</h3><span class="muted">${hint}</span></figcaption>
    ${!hasData && html`<p class="empty">${empty}</p>`}
    ${
      hasData &&
      html`
        <div class="graph" role="slider" tabindex="0" aria-label="${title}, ${unit}, over the last ${length}"
          aria-valuemin="0" aria-valuemax=${samples.length - 1} aria-valuenow=${nearest}
          aria-valuetext="${clock}: ${values}" onPointerMove=${point} onPointerLeave=${() => setChosen(null)}
          onKeyDown=${step} onFocus=${() => setChosen(end)} onBlur=${() => setChosen(null)}>
          <span class="scale">${valueLabel(top)} ${unit}</span>
          <svg viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
            <path class="grid" d="M0 ${y(top)}H${WIDTH}M0 ${y(top / 2)}H${WIDTH}M0 ${y(0)}H${WIDTH}" />
            ${lines}
            ${chosen !== null && html`<path class="cursor" d="M${x(shown.time)} 0V${HEIGHT}" />`}
          </svg>
          <span class="times muted">
            <span>${length} ago</span><span>${chosen === null ? "now" : clock}</span>
          </span>
        </div>
        <ul class="legend">
          ${members.map(
            (member) => html`<li>
              <svg width="18" height="8" aria-hidden="true">
                <path class="line line-${member.number % LINES}" d="M0 4H18" />
              </svg>
              ${" "}${member.name} <strong>${amountLabel(valueIn(shown, member), unit)}</strong>
            </li>`,
          )}
        </ul>
      `
    }
  </figure>`;
}
