// Numbers, sizes and times as people read them.

const NUMBERS = new Intl.NumberFormat("en"); // toLocaleString would make a new one for each row of a tree

/** @param {number} count @returns {string} such as "1.5 kB" */
export function sizeLabel(count) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  while (count >= 999.5 && unit < units.length - 1) {
    count /= 1000;
    unit += 1;
  }
  return `${unit && count < 9.95 ? count.toFixed(1) : Math.round(count)} ${units[unit]}`;
}

/** @param {number} number @returns {string} such as "1,234" */
export function numberLabel(number) {
  return NUMBERS.format(number);
}

/** @param {number} count @param {string} noun @returns {string} such as "1,234 keys" */
export function countLabel(count, noun) {
  return `${numberLabel(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {number} seconds @returns {string} such as "2 min 5 s" */
export function durationLabel(seconds) {
  const units = Object.entries({ d: 86400, h: 3600, min: 60, s: 1 });
  const first = Math.max(
    0,
    units.findIndex(([, size]) => seconds >= size),
  );
  const parts = units.slice(seconds ? first : 3).map(([unit, size]) => {
    const count = Math.floor(seconds / size);
    seconds -= count * size;
    return [count, unit];
  });
  return parts
    .slice(0, 2)
    .filter(([count], at) => count || !at)
    .map((part) => part.join(" "))
    .join(" ");
}

/** @param {number} seconds since 1970 @returns {string} such as "14:05:00", with the date if that is not today */
export function clockLabel(seconds) {
  const time = new Date(seconds * 1000);
  const clock = time.toLocaleTimeString("en-GB");
  return time.toDateString() === new Date().toDateString() ? clock : `${time.toLocaleDateString("en-CA")} ${clock}`;
}

/** @param {number} seconds since 1970 @returns {string} such as "5 min ago", or the date */
export function timeLabel(seconds) {
  const ago = Date.now() / 1000 - seconds;
  if (ago < 5) return "just now";
  if (ago < 60) return `${Math.round(ago)} s ago`;
  if (ago < 3600) return `${Math.round(ago / 60)} min ago`;
  const clock = clockLabel(seconds);
  return clock.includes(" ") ? clock : `today at ${clock}`;
}

/** A message of the server as a sentence. @param {string} text */
export const sentence = (text) => text.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1));
