// Hooks that hold the state of requests.
import { useEffect, useRef, useState } from "preact/hooks";
import { messageOf } from "../api/rpc";
import { poll, type Schedule } from "./poll";

/** After a failed refresh, both the error and the previous data are present. */
export interface Loaded<T> {
  data?: T;
  error?: string;
  updatedMs?: number;
  refresh: () => void;
}

/** Loads data repeatedly. A new `key` cancels the request and discards the data. A null key loads nothing. */
export function usePoll<T>(
  key: string | null,
  load: (signal: AbortSignal) => Promise<T>,
  schedule: Schedule = { everyMs: 3000 },
): Loaded<T> {
  const [state, setState] = useState<Omit<Loaded<T>, "refresh"> & { key?: string }>({});
  const [round, setRound] = useState(0);
  const latest = useRef(load);
  latest.current = load;
  useEffect(() => {
    if (key === null) return;
    const controller = new AbortController();
    const { signal } = controller;
    const attempt = async (): Promise<boolean> => {
      try {
        const data = await latest.current(signal);
        if (!signal.aborted) setState({ key, data, updatedMs: Date.now() });
        return true;
      } catch (error) {
        if (!signal.aborted) setState((old) => ({ ...(old.key === key && old), key, error: messageOf(error) }));
        return false;
      }
    };
    void poll(attempt, schedule, signal);
    return () => controller.abort();
  }, [key, round]);
  return { ...(state.key === key && state), refresh: () => setRound((old) => old + 1) };
}

export interface Action {
  busy: boolean;
  error?: string;
  /** Does nothing while an earlier call is in progress. */
  run: (work: () => unknown) => void;
}

/** Tracks work that the user starts. */
export function useAction(): Action {
  const [state, setState] = useState<Omit<Action, "run">>({ busy: false });
  const isRunning = useRef(false);
  const run = async (work: () => unknown): Promise<void> => {
    if (isRunning.current) return;
    isRunning.current = true;
    setState({ busy: true });
    try {
      await work();
      setState({ busy: false });
    } catch (error) {
      setState({ busy: false, error: messageOf(error) });
    }
    isRunning.current = false;
  };
  return { ...state, run: (work) => void run(work) };
}
