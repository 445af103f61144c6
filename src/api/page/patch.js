// Updates rendered content in place. What has not changed keeps its focus, selection, scroll position and open state.

import { nodes } from "./dom.js";

/**
 * Makes the children of `parent` equal to `children`. An element is reused for one with the same tag and `data-key`.
 * @param {Element} parent
 * @param {...(import("./dom.js").Child | import("./dom.js").Child[])} children
 */
export function patch(parent, ...children) {
  const wanted = nodes(children.flat()).map((child) => (typeof child === "string" ? new Text(child) : child));
  const unused = Map.groupBy([...parent.childNodes], identity);
  const pairs = wanted.map((next) => ({ next, old: unused.get(identity(next))?.shift() }));
  // Removals come first, because moving an element would take the focus from it.
  for (const old of [...unused.values()].flat()) old.remove();
  let position = parent.firstChild;
  for (const { next, old } of pairs) {
    if (old && old === position) position = old.nextSibling;
    else parent.insertBefore(old ?? next, position);
    if (old instanceof HTMLElement && next instanceof HTMLElement) update(old, next);
    else if (old && old.nodeValue !== next.nodeValue) old.nodeValue = next.nodeValue;
  }
}

/** @param {Node} node */
function identity(node) {
  return `${node.nodeName} ${node instanceof HTMLElement ? (node.dataset.key ?? "") : ""}`;
}

/**
 * @param {HTMLElement} old
 * @param {HTMLElement} next
 */
function update(old, next) {
  for (const name of new Set([...old.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    // The user opens and closes a `details` element.
    if (name === "open" || value === old.getAttribute(name)) continue;
    // The content security policy forbids setting the attribute.
    if (name === "style") old.style.cssText = next.style.cssText;
    else if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  old.onclick = next.onclick;
  // A log that keeps growing could otherwise never be copied.
  if (old instanceof HTMLPreElement && hasSelection(old)) return;
  patch(old, [...next.childNodes]);
}

/** @param {Element} element */
function hasSelection(element) {
  const selection = getSelection();
  return selection !== null && !selection.isCollapsed && selection.containsNode(element, true);
}
