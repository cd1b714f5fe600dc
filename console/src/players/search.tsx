// Finds players by their id, or by the cells of an index. A search is part of the address, so it has a link.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { admin, data } from "../api/rpc";
import type { Index } from "../generated/index_pb";
import { usePoll } from "../state/requests";
import { link, setParams, type Params } from "../state/route";
import { Checkbox, Field, Form, Select } from "../ui/controls";
import { Failure, Panel, Show } from "../ui/panel";
import { PlayerLink, Table } from "../ui/table";
import { CellValue } from "./cells";
import { columnName, lookups } from "./lookup";

/** No index can have this name, because it contains a space. */
const BY_ID = "Player id";
const MATCHES_MAX = 100;

interface Props {
  game: string;
  params: Params;
}

const termsOf = ({ columns }: Index, params: Params): string[] => columns.map((_, at) => params[`term${at}`] ?? "");

function IdFields(): VNode {
  const [id, setId] = useState("");
  return (
    <Form layout="fields" submit={() => setParams({ id })}>
      <Field label="Player id" required value={id} set={setId} />
      <button class="primary">Open</button>
    </Form>
  );
}

function IndexFields({ game, params, index }: Props & { index: Index }): VNode {
  const [terms, setTerms] = useState(termsOf(index, params));
  const [isPrefix, setPrefix] = useState(Boolean(params.prefix));
  const submit = (): void => {
    const named = Object.fromEntries(terms.map((term, at) => [`term${at}`, term]));
    location.hash = link("players", { game, index: index.name, ...named, prefix: isPrefix ? "1" : "" });
  };
  return (
    <Form layout="fields" submit={submit}>
      {index.columns.map((column, at) => (
        <Field
          label={columnName(column)}
          required={at === 0 || terms.slice(at + 1).some(Boolean)}
          value={terms[at] ?? ""}
          set={(term) => setTerms(terms.with(at, term))}
        />
      ))}
      <Checkbox label="Starts with" value={isPrefix} set={setPrefix} />
      <button class="primary">Search</button>
    </Form>
  );
}

function Matches({ game, params, index }: Props & { index: Index }): VNode {
  const found = usePoll(
    JSON.stringify(params),
    (signal) =>
      Promise.all(
        lookups(termsOf(index, params), Boolean(params.prefix)).map((lookup) =>
          data.queryIndex({ game, index: index.name, limit: MATCHES_MAX, ...lookup }, { signal }),
        ),
      ),
    { everyMs: 30_000 },
  );
  return (
    <Panel title="Matches" note={index.ignoreCase ? "This index ignores case." : "This index is case-sensitive."}>
      <Show of={found}>
        {(pages) => (
          <>
            {pages.some(({ cursor }) => cursor.length) && (
              <p class="notice warn">There are more matches than these. Narrow the search.</p>
            )}
            <Table
              rows={pages.flatMap(({ entries }) => entries)}
              empty="No player matches."
              columns={[
                ["Player", ({ playerId }) => <PlayerLink game={game} id={playerId} />],
                [
                  "Indexed cells",
                  ({ cells }) =>
                    cells.map(({ family, qualifier, value }) => (
                      <div class="cell">
                        <bdi>{`${family}:${qualifier}`}</bdi> <CellValue value={value} />
                      </div>
                    )),
                  "wide",
                ],
              ]}
            />
          </>
        )}
      </Show>
    </Panel>
  );
}

export function Finder({ game, params }: Props): VNode {
  const listed = usePoll(game, (signal) => admin.listIndexes({ game }, { signal }), { everyMs: 10_000 });
  const indexes = listed.data?.indexes.flatMap(({ index, ready }) => (ready && index ? [index] : [])) ?? [];
  const index = indexes.find(({ name }) => name === params.index);
  return (
    <>
      <div class="panel">
        {(indexes.length > 0 || params.index) && (
          <div class="row">
            <Select
              label="Search by"
              options={[BY_ID, ...indexes.map(({ name }) => name)]}
              value={params.index ?? BY_ID}
              set={(name) => (location.hash = link("players", { game, index: name === BY_ID ? "" : name }))}
            />
          </div>
        )}
        {index && <IndexFields key={JSON.stringify(params)} game={game} params={params} index={index} />}
        {!params.index && <IdFields />}
        {listed.data && params.index && !index && (
          <Failure error={`The index “${params.index}” does not exist, or is still being built.`} />
        )}
        {listed.data && !indexes.length && (
          <p class="note">
            To search by a cell such as a name, <a href={link("definitions", { game, tab: "Indexes" })}>index it</a>.
          </p>
        )}
        <Failure error={listed.error && `Cannot list the indexes: ${listed.error}`} />
      </div>
      {index && params.term0 && <Matches game={game} params={params} index={index} />}
    </>
  );
}
