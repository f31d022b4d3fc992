/**
 * Checks that the jobs on a family of keys are strictly serializable, by replaying them on the model.
 * Each writing job first appends its number to the family's *journal*, a string. The final journal thus
 * tells the order of all jobs that took effect, also of those with an unknown outcome, and no search is
 * needed. For example, after the journal `0000 0002`, every reply must be that of job 0 and then job 2.
 */
import type { RedisValue } from '../../support/redis-client.js';
import { ModelKey, ModelState, type Step } from './model-keys.js';
import { append, readLength, readText, stringModel, type Text } from './string-model.js';

export const entryBytes = 5;

interface Job {
  readonly steps: readonly Step[];
  outcome: readonly RedisValue[] | 'failed' | 'unknown';
}

/** The replies to some reads, which must all fit one state between their call and their return. */
interface Observation {
  readonly what: string;
  readonly steps: readonly Step[];
  readonly replies: readonly RedisValue[];
  /** The number of jobs that were known to have taken effect before the call. */
  readonly positionMin: number;
  /** The number of jobs that had been sent before the return. */
  readonly jobCount: number;
}

export class Journal {
  readonly key: ModelKey<Text>;
  /** The number of jobs that are known to have taken effect. */
  position = 0;
  /** The state if all jobs had taken effect in the order in which they were sent. */
  readonly likely = new ModelState();
  private readonly jobs: Job[] = [];
  private readonly observations: Observation[] = [];

  constructor(name: string) {
    this.key = new ModelKey(stringModel, name);
  }

  /** Runs a writing job. `send` gets all its steps, and returns their normalized replies. */
  async write(
    own: readonly Step[],
    send: (steps: readonly Step[]) => Promise<Job['outcome']>,
  ): Promise<void> {
    const { position, jobs, key } = this;
    const steps = [key.bind(append(String(jobs.length).padEnd(entryBytes))), ...own];
    const job: Job = { steps, outcome: 'unknown' };
    jobs.push(job);
    job.outcome = await send(steps);
    if (typeof job.outcome === 'string') return;
    const reached = Number(job.outcome[0]) / entryBytes;
    if (!(reached > position))
      throw new Error(`${key.name}: a job is number ${reached}, after ${position} had returned`);
    this.position = Math.max(this.position, reached);
  }

  /** Returns a read that ties the other reads of its job to one position. */
  readPosition(): Step {
    return this.key.bind(readLength);
  }

  readEntries(): Step {
    return this.key.bind(readText);
  }

  /** Records a read that has just returned. `positionMin` is the `position` before its call. */
  observe(observation: Omit<Observation, 'jobCount'>): void {
    this.observations.push({ ...observation, jobCount: this.jobs.length });
  }

  /** Throws unless the final journal explains all replies. Returns the final state. */
  replay(entries: string): ModelState {
    const order = entries.split(' ').filter(Boolean).map(Number);
    const state = new ModelState();
    for (const [number, { outcome }] of this.jobs.entries()) {
      const times = order.filter((each) => each === number).length;
      const isPossible =
        outcome === 'unknown' ? times <= 1 : times === Number(outcome !== 'failed');
      if (!isPossible)
        throw new Error(`${this.key.name}: job ${number} took effect ${times} times`);
    }
    let unexplained = this.observations;
    for (let position = 0; ; position++) {
      const next = order[position];
      unexplained = unexplained.filter(({ what, steps, replies, positionMin, jobCount }) => {
        if (position < positionMin && next !== undefined) return true;
        const difference = findDifference(steps, replies, state);
        if (difference !== undefined && (next === undefined || next >= jobCount))
          throw this.explain(
            `${what} fits no state from ${positionMin} on`,
            difference,
            order,
            position,
          );
        return difference !== undefined;
      });
      if (next === undefined) return state;
      state.position++;
      const { steps = [], outcome = 'failed' } = this.jobs[next] ?? {};
      if (typeof outcome === 'string') for (const step of steps) step.run(state);
      else {
        const difference = findDifference(steps, outcome, state);
        if (difference !== undefined)
          throw this.explain(`job ${next} has a wrong reply`, difference, order, position + 1);
      }
    }
  }

  private explain(
    problem: string,
    difference: string,
    order: readonly number[],
    position: number,
  ): Error {
    const lines = order
      .slice(Math.max(0, position - 12), position)
      .map((n) => `\n  job ${n}: ${this.jobs[n]?.steps.slice(1).map(describeStep).join('; ')}`);
    return new Error(
      `${this.key.name}: ${problem}; at ${position}, ${difference}${lines.join('')}`,
    );
  }
}

/** Runs the steps until one has another reply, and describes that one. */
function findDifference(
  steps: readonly Step[],
  replies: readonly RedisValue[],
  state: ModelState,
): string | undefined {
  for (const [n, step] of steps.entries()) {
    const [wanted, found] = [JSON.stringify(step.run(state)), JSON.stringify(replies[n] ?? null)];
    if (wanted !== found)
      return `${describeStep(step)} gave\n  ${shorten(found)}, and not\n  ${shorten(wanted)}`;
  }
  return undefined;
}

const describeStep = ({ argv }: Step): string => shorten(argv.join(' '));

/** Replaces the padding of long names and values by its length. */
function shorten(text: string): string {
  return text.replaceAll(/(.{1,6}?)\1{7,}/g, ({ length }) => `<${length}>`).slice(0, 2000);
}
