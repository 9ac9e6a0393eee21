/** Dark or light. The console follows the system until the user chooses the other one. */

const KEY = "walser-theme";
const { style } = document.documentElement;

export function restoreTheme(): void {
  try {
    style.colorScheme = localStorage.getItem(KEY) ?? "";
  } catch {
    // The browser blocks storage, so the system's theme applies.
  }
}

export function switchTheme(): void {
  const [system, other] = matchMedia("(prefers-color-scheme: dark)").matches ? ["dark", "light"] : ["light", "dark"];
  style.colorScheme = (style.colorScheme || system) === system ? other : "";
  localStorage.setItem(KEY, style.colorScheme);
}
