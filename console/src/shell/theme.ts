// The colour theme, which follows the system until the user switches it.

const STORAGE_KEY = "galoo.theme";

export function applyTheme(): void {
  document.documentElement.style.colorScheme = localStorage.getItem(STORAGE_KEY) ?? "";
}

export function switchTheme(): void {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  if (localStorage.getItem(STORAGE_KEY) === opposite) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, opposite);
  applyTheme();
}
