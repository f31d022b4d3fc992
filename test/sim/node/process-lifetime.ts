/**
 * One run of a simulated process: its clock, and the gate through which all its events pass. Events
 * are queued while it is paused, and dropped after it has died.
 */
import type { Cancel, Clock } from '../../../src/runtime/clock.js';
import type { Timeline } from '../timeline.js';

export interface ClockSetting {
  /** The offset of the wall clock in milliseconds. */
  readonly offsetMs: number;
  /** Local milliseconds per real millisecond. */
  readonly rate: number;
}

/** Simulated wall clocks start on 2026-01-01. */
const wallStartMs = Date.UTC(2026, 0, 1);

export class Life implements Clock {
  isOver = false;
  isPaused = false;
  private jumpedMs = 0;
  private readonly backlog: (() => void)[] = [];
  private readonly farewells = new Set<() => void>();
  private readonly timeline: Timeline;
  private readonly setting: ClockSetting;
  private readonly onEntry: () => void;

  /** `onEntry` is called for every event that reaches the process. */
  constructor(timeline: Timeline, setting: ClockSetting, onEntry: () => void = () => undefined) {
    this.timeline = timeline;
    this.setting = setting;
    this.onEntry = onEntry;
  }

  /** Steps the wall clock by `ms`. */
  jump(ms: number): void {
    this.jumpedMs += ms;
  }

  /** Delivers an event to the process, or queues it while the process is paused. */
  enter(act: () => void): void {
    if (this.isOver) return;
    if (this.isPaused) {
      this.backlog.push(act);
      return;
    }
    this.onEntry();
    act();
  }

  pause(): void {
    this.isPaused = true;
  }

  resume(): void {
    if (!this.isPaused) return;
    this.isPaused = false;
    for (const act of this.backlog.splice(0))
      this.timeline.after(0, () => {
        this.enter(act);
      });
  }

  end(): void {
    if (this.isOver) return;
    this.isOver = true;
    this.backlog.length = 0;
    for (const farewell of Array.from(this.farewells)) farewell();
    this.farewells.clear();
  }

  /** Registers a listener for the death of the process, and returns a function that removes it. */
  onEnd(farewell: () => void): Cancel {
    this.farewells.add(farewell);
    return () => {
      this.farewells.delete(farewell);
    };
  }

  monotonicMs(): number {
    return this.timeline.now * this.setting.rate;
  }

  wallMs(): number {
    return wallStartMs + this.setting.offsetMs + this.jumpedMs + this.monotonicMs();
  }

  after(delayMs: number, fire: () => void): Cancel {
    let isOn = true;
    this.timeline.after(delayMs / this.setting.rate, () => {
      this.enter(() => {
        if (!isOn) return;
        isOn = false;
        fire();
      });
    });
    return () => {
      isOn = false;
    };
  }

  every(intervalMs: number, tick: () => void): Cancel {
    let cancel: Cancel = () => undefined;
    let isOn = true;
    const again = (): void => {
      cancel = this.after(intervalMs, () => {
        tick();
        // The callback may have cancelled its own timer.
        if (isOn) again();
      });
    };
    again();
    return () => {
      isOn = false;
      cancel();
    };
  }

  /** This is an arrow function, because callers pass it around unbound. */
  readonly atEndOfTick = (run: () => void): void => {
    this.timeline.after(0, () => {
      this.enter(run);
    });
  };
}
