// Formats numbers, sizes, times and image references for display.

/** Orders text as people do: `web.2` before `web.10`. */
export const compareText = new Intl.Collator('en', { numeric: true }).compare;

const NUMBER = new Intl.NumberFormat('en');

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

/**
 * Returns Unix seconds, as URLs have them.
 * @param {number} time
 */
export function seconds(time) {
  return String(Math.floor(time / 1000));
}

/**
 * Returns the local date and time, such as `2030-01-31 23:59:00`.
 * @param {number} time
 */
export function timestamp(time) {
  const offsetMs = new Date(time).getTimezoneOffset() * 60_000;
  return new Date(time - offsetMs).toISOString().slice(0, 19).replace('T', ' ');
}

/**
 * Replaces the UTC times in a message from the daemon, so that they agree with the other times on screen.
 * @param {string} text
 */
export function withLocalTimes(text) {
  return text.replace(/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g, (time) =>
    Date.parse(time) ? timestamp(Date.parse(time)) : time,
  );
}

/**
 * Returns the value of a `datetime-local` input, which omits zero seconds.
 * @param {number} time
 */
export function localTime(time) {
  return timestamp(time).replace(' ', 'T').replace(/:00$/, '');
}

/**
 * @param {number} time
 * @param {number} now
 */
export function relative(time, now) {
  const elapsed = now - time;
  return elapsed < -1000 ? `in ${duration(-elapsed)}` : `${duration(elapsed)} ago`;
}

/** @param {string} image */
export function withoutDigest(image) {
  return image.split('@')[0] || image;
}

/**
 * Returns the last part of an image's name with its tag, which is what differs between versions.
 * @param {string} image
 */
export function shortImage(image) {
  return withoutDigest(image).replace(/.*\//, '');
}

/**
 * Shortens the 64 hexadecimal digits that name an anonymous volume.
 * @param {string} name
 */
export function shortName(name) {
  return /^[0-9a-f]{64}$/.test(name) ? `${name.slice(0, 12)}…` : name;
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
