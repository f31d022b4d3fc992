/** Logs the keys on which commands fail as damaged, with a rate limit, because clients retry. */
import { toMapKey } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { describeKey, type DamagedCollectionError } from '../values/damage.js';

/** Each key is logged at most once in this time. */
const windowMs = 60_000;
const keysPerWindowMax = 100;

export class DamageLog {
  private readonly log: Log;
  private readonly clock: Clock;
  private readonly loggedKeys = new Set<string>();
  private windowEndMs = -Infinity;

  constructor(log: Log, clock: Clock) {
    this.log = log;
    this.clock = clock;
  }

  add({ storedKey, contradiction }: DamagedCollectionError): void {
    const { loggedKeys } = this;
    const nowMs = this.clock.monotonicMs();
    if (nowMs >= this.windowEndMs) {
      loggedKeys.clear();
      this.windowEndMs = nowMs + windowMs;
    }
    const name = toMapKey(storedKey);
    if (loggedKeys.has(name) || loggedKeys.size >= keysPerWindowMax) return;
    loggedKeys.add(name);
    this.log(
      'error',
      { ...describeKey(storedKey), contradiction },
      'a collection is damaged: run quorate cluster check --deep --repair',
    );
  }
}
