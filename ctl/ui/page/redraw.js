// Lets any module ask for the page to be drawn again. Requests are merged into one per animation frame.

let draw = () => {};
let isRequested = false;

/** @param {() => void} callback Draws the whole page from the current state. */
export function onRedraw(callback) {
  draw = callback;
}

export function redraw() {
  if (isRequested) return;
  isRequested = true;
  requestAnimationFrame(() => {
    isRequested = false;
    draw();
  });
}

/** Draws at once, for input handlers whose next event must see the result. */
export function redrawNow() {
  draw();
}
