/** Defines the elements. A page may load the script twice. */

import { Inbox } from "./inbox";
import { Subscribe } from "./subscribe";

if (!customElements.get("walser-inbox")) {
  customElements.define("walser-inbox", Inbox);
  customElements.define("walser-subscribe", Subscribe);
}
