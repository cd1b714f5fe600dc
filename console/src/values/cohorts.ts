// Retention by cohort, and its average.

export interface Retained {
  /** From 0 to 100. */
  percent: number;
  /** The period has ended, so the value can no longer grow. */
  isComplete: boolean;
}

export interface Cohort {
  label: string;
  players: number;
  /** By period. A period without a value has not begun. */
  periods: (Retained | undefined)[];
}

/** Averages each period over the cohorts that have completed it, weighted by their players. */
export function averageOf(label: string, cohorts: Cohort[]): Cohort {
  const average = (_: unknown, index: number): Retained | undefined => {
    let players = 0;
    let weighted = 0;
    for (const cohort of cohorts) {
      const period = cohort.periods[index];
      if (!period?.isComplete) continue;
      players += cohort.players;
      weighted += cohort.players * period.percent;
    }
    return players ? { percent: weighted / players, isComplete: true } : undefined;
  };
  const length = cohorts.reduce((most, { periods }) => Math.max(most, periods.length), 0);
  const players = cohorts.reduce((sum, cohort) => sum + cohort.players, 0);
  return { label, players, periods: Array.from({ length }, average) };
}
