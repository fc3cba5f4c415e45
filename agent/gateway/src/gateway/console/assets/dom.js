// Describes elements, and updates the document to match. An update changes only what differs, so that it leaves focus,
// selection and scroll position alone. Every string becomes a text node or an attribute, never markup.

import { printable } from "./format.js";

/** @typedef {Record<string, string | number | boolean | undefined | ((event: never) => unknown)>} Props */
/** @typedef {{ tag: string, props: Props, children: Child[] }} View */
/** @typedef {View | { lines: string[] } | string | number | boolean | null | undefined | Children} Child */
/** @typedef {{ [index: number]: Child, length: number }} Children */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, { key: string, view: View | string }>} */
const rendered = new WeakMap();

/**
 * Describes an element. Classes follow the tag, as in `p.note`. The property `key` identifies it among its siblings.
 * @param {string} selector
 * @param {Props} props
 * @param {Child[]} children
 * @returns {View}
 */
export function h(selector, props = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, props.class].filter(Boolean).join(" ");
  return { tag, props: { ...props, class: names || undefined }, children };
}

/**
 * Makes the children of `parent` match `children`.
 * @param {Element} parent
 * @param {Child} children
 */
export function render(parent, children) {
  const wanted = flatten(children, "", new Map());
  /** @type {Map<string, ChildNode>} */
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const key = rendered.get(node)?.key;
    if (key !== undefined && wanted.has(key)) kept.set(key, node);
    else node.remove();
  }
  let next = parent.firstChild;
  for (const [key, view] of wanted) {
    const node = kept.get(key) ?? create(parent, view);
    update(node, view);
    rendered.set(node, { key, view });
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * Keys each child by its position. An absent child has a position too, so its siblings stay when it appears.
 * @param {Child} child
 * @param {string} path
 * @param {Map<string, View | string>} out
 */
function flatten(child, path, out) {
  if (typeof child === "string" || typeof child === "number") out.set(path, printable(String(child)));
  else if (!child || child === true) return out;
  else if ("lines" in child) out.set(path, child.lines.map(printable).join("\n"));
  else if ("tag" in child) out.set(`${child.tag} ${child.props.key === undefined ? path : `=${child.props.key}`}`, child);
  else for (let i = 0; i < child.length; i++) flatten(child[i], `${path}/${i}`, out);
  return out;
}

/** @type {(parent: Element, view: View | string) => ChildNode} */
function create(parent, view) {
  if (typeof view === "string") return document.createTextNode("");
  const isSvg = view.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, view.tag) : document.createElement(view.tag);
}

/** @type {(node: ChildNode, view: View | string) => void} */
function update(node, view) {
  const previous = rendered.get(node)?.view;
  if (previous === view) return;
  if (typeof view === "string") {
    node.textContent = view;
    return;
  }
  const element = /** @type {Element} */ (node);
  const old = typeof previous === "object" ? previous.props : {};
  for (const name of Object.keys({ ...old, ...view.props })) {
    const value = view.props[name];
    if (name === "key" || value === old[name]) continue;
    if (name.startsWith("on") || ["value", "selected"].includes(name)) Reflect.set(element, name, value ?? "");
    else if (value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? "" : printable(String(value)));
  }
  render(element, view.children);
}
