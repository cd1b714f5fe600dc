// The colours of chart series, which are readable on both themes.
import { OTHER } from "./groups";

const GREY = "#8a92a6";
const COLOURS = ["#6870f5", "#14b09b", "#e8992c", "#e5578c", "#38a5e8", "#a468e0", "#84ad32", "#d9603b"];
const REMEMBERED_MAX = 1000;

/** The series that the console itself names. */
const PREFERRED = new Map(
  Object.entries({
    daily: 0,
    players: 0,
    events: 0,
    revenue: 0,
    sessions: 0,
    Average: 0,
    monthly: 1,
    hours: 1,
    new: 2,
  }),
);

function preferredSlot(name: string): number {
  let hash = 0;
  for (let index = 0; index < name.length; index++) hash = (hash * 31 + name.charCodeAt(index)) % 1_000_003;
  return PREFERRED.get(name) ?? hash % COLOURS.length;
}

/**
 * Returns a different colour for each of up to eight series, and grey for the combined smaller groups.
 *
 * A colour follows from the series' name, never from its position. If two names prefer one colour, the second takes the
 * next free one, and `remembered` lets it keep that one in other charts and after the first is filtered out.
 */
export function assignColours(names: string[], remembered: Map<string, number>): string[] {
  if (remembered.size > REMEMBERED_MAX) remembered.clear();
  const slots = new Map<number, number>();
  const claim = (index: number, slot?: number): void => {
    if (slot !== undefined && !slots.has(index) && ![...slots.values()].includes(slot)) slots.set(index, slot);
  };
  const sorted = [...names.entries()]
    .filter(([, name]) => name !== OTHER)
    .sort(([, a], [, b]) => Number(a > b) - Number(a < b));
  for (const [index, name] of sorted) claim(index, remembered.get(name));
  for (let step = 0; step < COLOURS.length; step++) {
    for (const [index, name] of sorted) claim(index, (preferredSlot(name) + step) % COLOURS.length);
  }
  return names.map((name, index) => {
    if (name === OTHER) return GREY;
    const slot = slots.get(index) ?? 0;
    remembered.set(name, slot);
    return COLOURS[slot] ?? "";
  });
}
