/** Describes elements, and updates the document in place. A value only ever becomes a text node or an attribute. */

export type Props = Record<string, string | boolean | undefined | ((event: Event) => unknown)>;

interface Tag {
  name: string;
  props: Props;
  children: Child[];
}

export type Child = Tag | string | false | null | undefined;

export const h = (name: string, props: Props, ...children: Child[]): Tag => ({ name, props, children });

export const checkbox = (checked: boolean, onCheck: (checked: boolean) => unknown, ...label: Child[]) =>
  h(
    "label",
    {},
    h("input", { type: "checkbox", checked, onchange: (event) => onCheck((event.target as HTMLInputElement).checked) }),
    h("span", {}, ...label),
  );

const drawn = new WeakMap<Node, { key: string; props?: Props }>();

/** Keeps each node that has the same `key`, or else the same place, so that focus and clicks survive an update. */
export function patch(parent: Node, children: Child[]): void {
  const old = new Map([...parent.childNodes].map((node) => [drawn.get(node)?.key, node]));
  const nodes = children.flatMap((child, at) => {
    if (!child) return [];
    const isText = typeof child === "string";
    const key = isText ? `${at}` : `${child.name} ${child.props.key ?? at}`;
    const node = old.get(key) ?? (isText ? new Text() : document.createElement(child.name));
    old.delete(key);
    if (!isText) update(node as Element, child);
    else if (node.nodeValue !== child) node.nodeValue = child;
    drawn.set(node, { key, props: isText ? undefined : child.props });
    return [node];
  });
  for (const node of old.values()) node.remove();
  nodes.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

function update(element: Element, { props, children }: Tag): void {
  for (const name in { ...drawn.get(element)?.props, ...props }) {
    const value = props[name];
    if (name.startsWith("on") || name === "checked") Object.assign(element, { [name]: value });
    else if (value) element.setAttribute(name, `${value}`);
    else element.removeAttribute(name);
  }
  patch(element, children);
}
