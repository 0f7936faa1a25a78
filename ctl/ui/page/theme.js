// Remembers whether the page is light, dark, or follows the system.

const KEY = 'shoal-theme';

export function currentTheme() {
  return localStorage.getItem(KEY) ?? 'system';
}

/** @param {string} theme `system`, `light` or `dark`. */
export function setTheme(theme) {
  localStorage.setItem(KEY, theme);
  document.documentElement.dataset.theme = theme;
}
