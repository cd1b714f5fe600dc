// The time range picker.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Period } from "../state/range";
import { setParams } from "../state/route";
import { dayText, PRESETS, resolveRange, secondText } from "../values/time";
import { Field, Segments } from "./controls";
import { Dialog } from "./dialog";

const AS_SAVED = "As saved";

interface Props {
  /** Empty while each query of a dashboard has its own range. */
  choice: string;
  period?: Period;
  /** Offers the empty choice. */
  isOptional?: boolean;
}

export function RangePicker({ choice, period, isOptional }: Props): VNode {
  const [days, setDays] = useState<[string, string]>();
  const { fromMs, toMs } = period?.range ??
    resolveRange(choice, Date.now()) ?? { fromMs: Date.now(), toMs: Date.now() };
  const choose = (range: string): void =>
    range === "Custom"
      ? setDays([dayText(fromMs), dayText(toMs - 1)])
      : setParams({ range: range === AS_SAVED ? "" : range });
  return (
    <>
      {period && (
        <span class="note">
          {secondText(fromMs).slice(0, -3)} to {secondText(toMs).slice(0, -3)} {period.zone}
        </span>
      )}
      <Segments
        label="Time range"
        options={[...(isOptional ? [AS_SAVED] : []), ...PRESETS.keys(), "Custom"]}
        value={PRESETS.has(choice) ? choice : choice ? "Custom" : AS_SAVED}
        set={choose}
      />
      {days && (
        <Dialog
          title="Custom range"
          verb="Apply"
          close={() => setDays(undefined)}
          confirm={resolveRange(days.join(".."), 0) && (() => setParams({ range: days.join("..") }))}
        >
          <div class="fields">
            <Field label="First day" type="date" value={days[0]} set={(day) => setDays([day, days[1]])} />
            <Field label="Last day" type="date" value={days[1]} set={(day) => setDays([days[0], day])} />
          </div>
          <p class="note">Days are those of {period?.zone ?? "the game metrics"}. A range covers at most ten years.</p>
        </Dialog>
      )}
    </>
  );
}

export function ShiftNotice({ period: { isShifted, latestMs = 0, choice, zone } }: { period: Period }): VNode | null {
  if (!isShifted) return null;
  return (
    <p class="notice">
      The last {choice} have no events, so the range ends at the latest event: {secondText(latestMs)} {zone}.
    </p>
  );
}
