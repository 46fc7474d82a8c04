// Builds elements. Strings become text nodes, and the page never parses HTML, so users' data cannot become markup.

const SVG_ELEMENTS = ['svg', 'path', 'circle', 'line', 'text', 'g'];

/** @param {string} id */
const $ = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id */
const field = id => /** @type {HTMLInputElement} */ ($(id));

/**
 * @param {string} name
 * @param {Record<string, string | number | boolean>} attributes
 * @param {Child[]} children
 */
function make(name, attributes = {}, ...children) {
  const element = SVG_ELEMENTS.includes(name)
    ? document.createElementNS('http://www.w3.org/2000/svg', name)
    : document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) element.setAttribute(attribute, String(value));
  element.append(...children);
  return element;
}

/**
 * Makes a button that looks like a link.
 * @param {Child} content
 * @param {() => void} action
 */
function link(content, action) {
  const button = make('button', { type: 'button', class: 'link' }, content);
  button.onclick = action;
  return button;
}

/** @param {Child[]} cells */
const tableRow = (...cells) => make('tr', {}, ...cells.map(cell => make('td', {}, cell)));

/**
 * Marks the page's own words in a place where users' text could stand.
 * @param {string} text
 */
const remark = text => make('span', { class: 'remark' }, text);

/** @param {Error} error */
const errorText = error => make('span', { class: 'error' }, sentence(error.message));

/**
 * Leaves equal text alone, so that a selection stays and a screen reader does not repeat it.
 * @param {Element} element
 * @param {string} text
 */
function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/**
 * Replaces the children. The keyboard's focus stays on the button with the same `data-id`.
 * @param {Element} parent
 * @param {Child[]} children
 */
function redraw(parent, children) {
  const focused = parent.contains(document.activeElement) ? document.activeElement?.getAttribute('data-id') : null;
  parent.replaceChildren(...children);
  [...parent.querySelectorAll('button')].find(button => button.dataset.id === focused)?.focus({ preventScroll: true });
}

/** @param {string[]} ids */
function empty(...ids) {
  for (const id of ids) $(id).replaceChildren();
}
