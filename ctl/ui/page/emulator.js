// Loads xterm.js on first use, and creates terminal emulators that fill their parent element.

/** Replaces the style elements of xterm.js. The content security policy allows only the CSS object model. */
class AdoptedStyle extends HTMLElement {
  sheet = new CSSStyleSheet();

  /** @param {string} text */
  set textContent(text) {
    this.sheet.replaceSync(text);
  }

  connectedCallback() {
    document.adoptedStyleSheets.push(this.sheet);
  }

  disconnectedCallback() {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => sheet !== this.sheet);
  }
}
customElements.define('adopted-style', AdoptedStyle);

/**
 * @param {HTMLElement} parent
 * @param {AbortSignal} signal Disposes of the emulator.
 */
export async function createEmulator(parent, signal) {
  const load = (/** @type {string} */ name) => import(`./vendor/${name}.js`);
  const link = Object.assign(document.createElement('link'), { rel: 'stylesheet', href: '/assets/vendor/xterm.css' });
  const styled = new Promise((resolve) => (link.onload = link.onerror = resolve));
  parent.append(link);
  const [{ Terminal }, { FitAddon }] = await Promise.all([load('xterm'), load('addon-fit'), styled]);
  signal.throwIfAborted();

  // A task's output is not trusted, so its hyperlinks do nothing.
  const linkHandler = { activate() {} };
  const emulator = new Terminal({ fontFamily: getComputedStyle(parent).fontFamily, fontSize: 13, linkHandler });
  const addon = new FitAddon();
  emulator.loadAddon(addon);
  emulator.open(parent);
  addon.fit();
  const observer = new ResizeObserver(() => addon.fit());
  observer.observe(parent);
  signal.addEventListener('abort', () => {
    observer.disconnect();
    emulator.dispose();
  });
  return emulator;
}
