// The list of a game's saved queries, which live in the browser's local storage.
import type { VNode } from "preact";
import { useRef, useState } from "preact/hooks";
import { messageOf } from "../api/rpc";
import { useAction } from "../state/requests";
import { Checkbox, Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { download } from "../ui/download";
import { Failure, Panel } from "../ui/panel";
import { isReadOnly } from "../values/sql";
import { decode, encode, merge, type SavedQuery } from "./saved";

const FILE_BYTES_MAX = 2 << 20;

export interface Library {
  queries: SavedQuery[];
  error?: string;
  /** Applies a change to the stored list, which another tab may have changed. */
  update: (change: (queries: SavedQuery[]) => SavedQuery[]) => void;
}

export function useLibrary(game: string): Library {
  const key = `galoo.queries.${game}`;
  const read = (): SavedQuery[] => decode(localStorage.getItem(key) ?? encode([]));
  const [state, setState] = useState<Omit<Library, "update">>(() => {
    try {
      return { queries: read() };
    } catch (error) {
      return { queries: [], error: `Cannot read ${key} in local storage: ${messageOf(error)}` };
    }
  });
  const update: Library["update"] = (change) => {
    const queries = change(read());
    localStorage.setItem(key, encode(queries));
    setState({ queries });
  };
  return { ...state, update };
}

/** Saves a query, replacing any of the same name. */
export function save(library: Library, query: SavedQuery): void {
  library.update((queries) => [...new Map([...queries, query].map((each) => [each.name, each])).values()]);
}

interface SaveProps {
  library: Library;
  query: SavedQuery;
  edit: (change: Partial<SavedQuery>) => void;
  close: () => void;
}

export function SaveDialog({ library, query, edit, close }: SaveProps): VNode {
  const name = query.name.trim();
  const canPin = isReadOnly(query.statement);
  return (
    <Dialog
      title="Save query"
      verb={library.queries.some((saved) => saved.name === name) ? "Replace" : "Save"}
      close={close}
      confirm={name !== "" && (() => save(library, { ...query, name, pinned: query.pinned && canPin }))}
    >
      <Field label="Name" maxLength={100} value={query.name} set={(value) => edit({ name: value })} />
      {canPin ? (
        <Checkbox label="Pin to the dashboard" value={query.pinned} set={(pinned) => edit({ pinned })} />
      ) : (
        <p class="note">This statement may write, so it cannot be pinned to the dashboard.</p>
      )}
    </Dialog>
  );
}

export function LibraryPanel({
  game,
  library,
  open,
}: {
  game: string;
  library: Library;
  open: (query: SavedQuery) => void;
}): VNode {
  const picker = useRef<HTMLInputElement>(null);
  const [deleting, setDeleting] = useState<SavedQuery>();
  const { error, run } = useAction();
  const importFile = async (input: HTMLInputElement): Promise<void> => {
    const file = input.files?.[0];
    input.value = "";
    if (!file) return;
    if (file.size > FILE_BYTES_MAX) throw new Error("The file is larger than 2 MiB.");
    const imported = decode(await file.text());
    library.update((queries) => merge(queries, imported));
  };
  return (
    <Panel title="Saved queries" note="Stored only in this browser.">
      <Failure error={error ?? library.error} />
      {library.queries.length > 0 && (
        <div class="scroll">
          {library.queries.map((query) => (
            <div class="entry">
              <button class="link grow" title={query.name} onClick={() => open(query)}>
                {query.name}
              </button>
              {query.pinned && <span class="note">pinned</span>}
              <button class="link" aria-label={`Delete ${query.name}`} onClick={() => setDeleting(query)}>
                ×
              </button>
            </div>
          ))}
        </div>
      )}
      <div class="row">
        <button class="link" onClick={() => picker.current?.click()}>
          Import
        </button>
        <button
          class="link"
          disabled={!library.queries.length}
          onClick={() => download(`${game}-queries.json`, "application/json", [encode(library.queries)])}
        >
          Export
        </button>
      </div>
      <input
        ref={picker}
        hidden
        type="file"
        accept=".json"
        onChange={({ currentTarget }) => run(() => importFile(currentTarget))}
      />
      {deleting && (
        <Dialog
          danger
          title={`Delete “${deleting.name}”`}
          verb="Delete"
          close={() => setDeleting(undefined)}
          confirm={() => library.update((queries) => queries.filter(({ name }) => name !== deleting.name))}
        >
          <pre>{deleting.statement}</pre>
        </Dialog>
      )}
    </Panel>
  );
}
