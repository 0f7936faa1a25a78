// Describes elements with `h`, and updates the document to match a description.
//
// Strings only ever become text nodes or attribute values, so markup in a name or a log line stays text. Elements are
// reused across updates, which preserves focus, selection and scroll positions.

/**
 * @typedef {object} View
 * @property {string} selector A tag with optional classes, such as `td.number`, or `#text`.
 * @property {Props} props
 * @property {View[]} children
 * @property {string} [identity] Matches it with a sibling in the previous description.
 * @property {Node} [node]
 */

/**
 * Attributes, plus `key` (a stable identity among siblings), `on...` handlers, `value`, and `style` as an object.
 * @typedef {Record<string, unknown>} Props
 */

/** @typedef {View | string | number | false | null | undefined | Children} Child */
/** @typedef {{[index: number]: Child, length: number}} Children An array. JSDoc has no recursive array types. */

const SVG_TAGS = new Set(['svg', 'path', 'line']);

/**
 * @param {string} selector
 * @param {Props} [props]
 * @param {...Child} children
 * @returns {View}
 */
export function h(selector, props = {}, ...children) {
  return { selector, props, children: flatten(children) };
}

/**
 * @param {Child} child
 * @returns {View[]}
 */
function flatten(child) {
  if (child === false || child === null || child === undefined || child === '') return [];
  if (typeof child !== 'object') return [{ selector: '#text', props: { text: String(child) }, children: [] }];
  return 'selector' in child ? [child] : Array.from(child).flatMap(flatten);
}

/**
 * Returns a function that makes `root` show the given content. A view must not be used twice.
 * @param {Element} root
 * @returns {(content: Child) => void}
 */
export function mount(root) {
  /** @type {View[]} */
  let shown = [];
  return (content) => {
    const next = flatten(content);
    updateChildren(root, shown, next);
    shown = next;
  };
}

/**
 * @param {Element} parent
 * @param {View[]} before
 * @param {View[]} after
 */
function updateChildren(parent, before, after) {
  const unused = new Map(before.map((view) => [view.identity, view]));
  /** @type {Map<string, number>} */
  const counts = new Map();
  const nodes = after.map((view) => {
    const name = `${view.selector} ${view.props.key ?? ''}`;
    const count = counts.get(name) ?? 0;
    counts.set(name, count + 1);
    view.identity = `${count} ${name}`;
    const previous = unused.get(view.identity);
    unused.delete(view.identity);
    return update(previous, view);
  });
  for (const { node } of unused.values()) if (node) parent.removeChild(node);
  let position = parent.firstChild;
  for (const node of nodes) {
    if (node === position) position = position.nextSibling;
    else parent.insertBefore(node, position);
  }
}

/**
 * @param {View | undefined} previous
 * @param {View} view
 * @returns {Node}
 */
function update(previous, view) {
  const [tag = '', ...classes] = view.selector.split('.');
  const node = (view.node = previous?.node ?? create(tag));
  if (!(node instanceof HTMLElement || node instanceof SVGElement)) {
    if (previous?.props.text !== view.props.text) node.nodeValue = String(view.props.text);
    return node;
  }
  view.props.class = [...classes, view.props.class].filter(Boolean).join(' ') || null;
  // Children come first, because a select's value must name one of its options.
  updateChildren(node, previous?.children ?? [], view.children);
  for (const name of Object.keys({ ...previous?.props, ...view.props })) {
    if (name === 'value' || previous?.props[name] !== view.props[name]) setProp(node, name, view.props[name]);
  }
  return node;
}

/** @param {string} tag */
function create(tag) {
  if (tag === '#text') return document.createTextNode('');
  return SVG_TAGS.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {string} name
 * @param {unknown} value
 */
function setProp(element, name, value) {
  if (name === 'key') return;
  if (name.startsWith('on')) {
    Reflect.set(element, name, value ?? null);
  } else if (name === 'value' && element.tagName !== 'OPTION') {
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value);
  } else if (name === 'style') {
    // The content security policy forbids the style attribute, but not the CSS object model.
    for (const [property, text] of Object.entries(value ?? {})) element.style.setProperty(property, String(text));
  } else if (value === false || value === null || value === undefined) {
    element.removeAttribute(name);
  } else if (element.getAttribute(name) !== value) {
    element.setAttribute(name, value === true ? '' : String(value));
  }
}

/**
 * Returns the value of the input or select that fired an event.
 * @param {Event} event
 */
export function inputValue(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}
