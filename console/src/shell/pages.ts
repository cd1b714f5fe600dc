// The pages of the console, in the order of the navigation.
import type { FunctionComponent } from "preact";
import { BackupsPage } from "../cluster/backups";
import { ClusterPage } from "../cluster/page";
import { PipelinesPage } from "../cluster/pipelines";
import { WorkloadPage } from "../cluster/workload";
import { ExplorePage } from "../explore/page";
import { MapPage } from "../live/map";
import { LivePage } from "../live/page";
import { DefinitionsPage } from "../manage/definitions";
import { GamesPage } from "../manage/games";
import { KeysPage } from "../manage/keys";
import { OverviewPage } from "../overview/page";
import { PlayersPage } from "../players/page";
import { DashboardPage } from "../sql/dashboard";
import { SqlPage } from "../sql/page";
import type { PageProps } from "../state/route";

export interface Page {
  path: string;
  title: string;
  View: FunctionComponent<PageProps>;
  /** An SVG path on a 16 by 16 grid. */
  icon: string;
}

/** These pages need the viewer, analyst or backend role on the selected game. */
export const GAME_PAGES: Page[] = [
  { path: "overview", title: "Overview", View: OverviewPage, icon: "M2 2v12h12M5 10l3-4 2 2 4-5" },
  { path: "explore", title: "Explore", View: ExplorePage, icon: "M2 2h12L9.5 8v6l-3-2V8z" },
  { path: "dashboard", title: "Dashboards", View: DashboardPage, icon: "M2 2h12v12H2zM2 7h12M8 7v7" },
  { path: "sql", title: "SQL", View: SqlPage, icon: "M2 4l4 4-4 4M8 13h6" },
  { path: "players", title: "Players", View: PlayersPage, icon: "M5 5a3 3 0 106 0 3 3 0 10-6 0M2 14c2-5 10-5 12 0" },
  { path: "live", title: "Live events", View: LivePage, icon: "M1 8h3l2-5 4 10 2-5h3" },
  { path: "map", title: "Event map", View: MapPage, icon: "M2 4l4-2 4 2 4-2v10l-4 2-4-2-4 2zM6 2v10M10 4v10" },
  { path: "pipelines", title: "Pipelines", View: PipelinesPage, icon: "M2 5h12l-3-3M14 11H2l3 3" },
  { path: "workload", title: "Workload", View: WorkloadPage, icon: "M2 8a6 6 0 1012 0A6 6 0 102 8M8 5v3l2 2" },
  { path: "definitions", title: "Definitions", View: DefinitionsPage, icon: "M3 2h10v12H3zM6 6h4M6 10h4" },
];

/** These pages need the operator role. */
export const OPERATOR_PAGES: Page[] = [
  { path: "cluster", title: "Cluster", View: ClusterPage, icon: "M2 2h12v4H2zM2 10h12v4H2zM8 6v4" },
  { path: "games", title: "Games", View: GamesPage, icon: "M1 4h14v8H1zM3 8h4M5 6v4M11 8h1" },
  { path: "keys", title: "API keys", View: KeysPage, icon: "M1 8a3 3 0 106 0 3 3 0 10-6 0M7 8h8v3M12 8v2" },
  { path: "backups", title: "Backups", View: BackupsPage, icon: "M1 3h14v3H1zM3 6v8h10V6M7 9h2" },
];
