// The list of events as they arrive.
import type { VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { GameEvent } from "../api/game";
import type { PageProps } from "../state/route";
import { Field } from "../ui/controls";
import { EventTable } from "../ui/events";
import { Badge, Failure, PageHeader, Panel } from "../ui/panel";
import { counted } from "../values/format";
import { matcher, type Filter } from "./filter";
import { follow } from "./stream";

const EVENTS_MAX = 500;
const REDRAW_MS = 400;

interface Feed {
  events: GameEvent[];
  received: number;
  isConnected: boolean;
  error?: string;
}

function useHidden(): boolean {
  const [hidden, setHidden] = useState(document.hidden);
  useEffect(() => {
    const update = (): void => setHidden(document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return hidden;
}

function useFeed(game: string, isPaused: boolean, matches: (event: GameEvent) => boolean): Feed {
  const [feed, setFeed] = useState<Feed>({ events: [], received: 0, isConnected: false });
  const filter = useRef(matches);
  filter.current = matches;
  useEffect(() => {
    if (isPaused) return;
    const controller = new AbortController();
    let next = feed;
    const received = (batch: GameEvent[]): void => {
      const events = batch.filter(filter.current).reverse().concat(next.events).slice(0, EVENTS_MAX);
      next = { events, received: next.received + batch.length, isConnected: true };
    };
    void follow(
      game,
      { received, failed: (error) => (next = { ...next, error, isConnected: false }) },
      controller.signal,
    );
    const timer = setInterval(() => setFeed(next), REDRAW_MS);
    return () => {
      controller.abort();
      clearInterval(timer);
      setFeed((shown) => ({ ...shown, isConnected: false, error: undefined }));
    };
  }, [isPaused]);
  return feed;
}

export function LivePage({ game }: PageProps): VNode {
  const [filter, setFilter] = useState<Filter>({ types: "", player: "", property: "" });
  const [isPaused, setPaused] = useState(false);
  const matches = matcher(filter);
  const { events, received, isConnected, error } = useFeed(game, useHidden() || isPaused, matches);
  return (
    <>
      <PageHeader title="Live events">
        <span class="note">{counted(received, "event")} received</span>
        <Badge tone={isConnected ? "good" : "warn"}>
          {isConnected ? "Connected" : isPaused ? "Paused" : "Connecting"}
        </Badge>
        <button onClick={() => setPaused(!isPaused)}>{isPaused ? "Resume" : "Pause"}</button>
      </PageHeader>
      <Failure error={error} />
      <div class="panel">
        <div class="fields">
          <Field
            label="Event types"
            placeholder="login, purchase"
            value={filter.types}
            set={(types) => setFilter({ ...filter, types })}
          />
          <Field label="Player id contains" value={filter.player} set={(player) => setFilter({ ...filter, player })} />
          <Field
            label="Property"
            placeholder="level >= 3, or any text"
            value={filter.property}
            set={(property) => setFilter({ ...filter, property })}
          />
        </div>
      </div>
      <Panel
        title="Events"
        note={`The latest ${EVENTS_MAX} matches. Events are skipped while the list is paused or its tab is hidden.`}
      >
        <EventTable
          game={game}
          events={events.filter(matches)}
          empty={received ? "No new event matches the filters yet." : "Waiting for new events."}
        />
      </Panel>
    </>
  );
}
