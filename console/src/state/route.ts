// Routes have the form `#/page?game=rpg&name=value`.
import { useLayoutEffect, useState } from "preact/hooks";

export type Params = Partial<Record<string, string>>;

export interface PageProps {
  game: string;
  params: Params;
  /** The user may create rollups, such as the game metrics. The server enforces this too. */
  canAnalyze: boolean;
  /** The user may change the game's players. The server enforces this too. */
  canWrite: boolean;
  /** The user may read the tables about the cluster. The server enforces this too. */
  isOperator: boolean;
}

function current(): { page: string; params: Params } {
  const [, page = "overview", query] = /^#\/([^?]+)\??(.*)$/.exec(location.hash) ?? [];
  return { page, params: Object.fromEntries(new URLSearchParams(query)) };
}

export function link(page: string, params: Params): string {
  const present = Object.entries(params).flatMap(([name, value]) => (value ? [[name, value]] : []));
  return `#/${page}?${new URLSearchParams(present).toString()}`;
}

/** Returns a link to a page of the current game. */
export const gameLink = (page: string, params: Params): string =>
  link(page, { game: current().params.game, ...params });

/** Changes parameters of the current page. An empty value removes one. */
export function setParams(changes: Params): void {
  const { page, params } = current();
  location.hash = link(page, { ...params, ...changes });
}

export function useRoute(): ReturnType<typeof current> {
  const [route, setRoute] = useState(current);
  useLayoutEffect(() => {
    const update = (): void => setRoute(current());
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return route;
}
