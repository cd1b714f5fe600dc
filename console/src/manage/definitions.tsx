// The page of a game's leaderboards, invariants, schemas, properties and indexes.
import type { VNode } from "preact";
import { setParams, type PageProps } from "../state/route";
import { Segments } from "../ui/controls";
import { PageHeader } from "../ui/panel";
import { Indexes } from "./indexes";
import { Invariants } from "./invariants";
import { Leaderboards } from "./leaderboards";
import { Properties } from "./properties";
import { Schemas } from "./schemas";

const TABS = { Schemas, Properties, Leaderboards, Invariants, Indexes };
const NAMES = Object.keys(TABS) as (keyof typeof TABS)[];

export function DefinitionsPage({ game, params, canWrite }: PageProps): VNode {
  const name = NAMES.find((known) => known === params.tab) ?? "Schemas";
  const Tab = TABS[name];
  return (
    <>
      <PageHeader title="Definitions">
        {!canWrite && <span class="note">Changing definitions needs the backend role.</span>}
        <Segments label="Kind of definition" options={NAMES} value={name} set={(tab) => setParams({ tab })} />
      </PageHeader>
      <Tab game={game} canWrite={canWrite} />
    </>
  );
}
