// Formats numbers, sizes, times and image references for display.

/** Orders text as people do: `web.2` before `web.10`. */
export const compareText = new Intl.Collator('en', { numeric: true }).compare;

const NUMBER = new Intl.NumberFormat('en');
const CLOCK = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'medium' });

/** @param {number} value */
export function number(value) {
  return NUMBER.format(value);
}

/**
 * @param {number} value
 * @param {string} noun Its plural must end in "s".
 */
export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** @param {number} value */
export function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  const power = value < 1024 ? 0 : Math.min(Math.floor(Math.log2(value) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(power === 0 || scaled >= 100 ? 0 : 1))} ${units[power]}`;
}

/** @param {number} fraction */
export function percent(fraction) {
  return `${Number((fraction * 100).toFixed(fraction < 0.1 ? 1 : 0))}%`;
}

/** @param {number} milliseconds */
export function duration(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86_400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}

/** @param {number} time */
export function clock(time) {
  return CLOCK.format(time);
}

/** @param {number} time */
export function date(time) {
  return DATE.format(time);
}

/** @param {string} image */
export function withoutDigest(image) {
  return image.split('@')[0] || image;
}

/**
 * Capitalizes a message from the daemon, unless it starts with a name, and ends it with a full stop.
 * @param {string} text
 */
export function sentence(text) {
  const capitalized =
    /^[a-z]+ /.test(text) && !text.startsWith('shoal ') ? text.charAt(0).toUpperCase() + text.slice(1) : text;
  return /[.!?]$/.test(text) || text === '' ? capitalized : `${capitalized}.`;
}

/**
 * Returns whether every word of `query` occurs in one of the texts, ignoring case.
 * @param {string} query
 * @param {string[]} texts
 */
export function matches(query, texts) {
  if (query === '') return true;
  const all = texts.join('\n').toLowerCase();
  return query
    .toLowerCase()
    .split(/\s+/)
    .every((word) => all.includes(word));
}

/** @param {Record<string, string>} labels */
export function pairs(labels) {
  return Object.entries(labels).map(([key, value]) => (value === '' ? key : `${key}=${value}`));
}
