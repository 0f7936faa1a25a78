// Keeps the current screen and its filters in the URL.

import { redrawNow } from './redraw.js';

/** Handles links within the dashboard, and the browser's history buttons, without loading the page again. */
export function startRouter() {
  addEventListener('popstate', redrawNow);
  document.addEventListener('click', (event) => {
    const link = event.target instanceof Element ? event.target.closest('a') : null;
    if (!link || link.hash || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    navigate(link.href);
    if (!link.isConnected) document.querySelector('main')?.focus({ preventScroll: true });
  });
}

/** @param {string} href Another screen is shown from its top. */
export function navigate(href) {
  const target = new URL(href, location.href);
  const isSameScreen = target.pathname === location.pathname;
  if (target.href !== location.href) history.pushState(null, '', target);
  redrawNow();
  if (!isSameScreen) scrollTo(0, 0);
}

/**
 * Builds a path from its segments.
 * @param {...string} segments
 */
export function url(...segments) {
  return `/${segments.map(encodeURIComponent).join('/')}`;
}

/** Returns the segments of the current path. */
export function segments() {
  return location.pathname
    .split('/')
    .filter(Boolean)
    .map((segment) => {
      try {
        return decodeURIComponent(segment);
      } catch {
        return segment;
      }
    });
}

/** @param {string} name */
export function parameter(name) {
  return new URLSearchParams(location.search).get(name) ?? '';
}

/**
 * Returns a parameter in Unix seconds as milliseconds, or `null` if it is not a time.
 * @param {string} name
 */
export function timeParameter(name) {
  return /^[1-9]\d{0,10}$/.test(parameter(name)) ? Number(parameter(name)) * 1000 : null;
}

/**
 * @param {string} name
 * @param {string} value An empty value removes the parameter.
 */
export function setParameter(name, value) {
  const target = new URL(location.href);
  if (value === '') target.searchParams.delete(name);
  else target.searchParams.set(name, value);
  history.replaceState(null, '', target);
  redrawNow();
}
