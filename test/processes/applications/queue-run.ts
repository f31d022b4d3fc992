/**
 * Keeps a job queue busy. Each program in `programs/queues/` has two roles. With `produce`, it
 * enqueues a job for each number on standard input, and prints `acknowledged NUMBER` or
 * `failed NUMBER REASON`. With `work`, it starts WORKERS workers, whose jobs take 10 ms and then
 * append their number to DONE_FILE. So the evidence does not pass through the server under test.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { chooseSize } from '../../support/cases.js';
import { balanceLedger, type JobLedger } from './job-ledger.js';
import { RunningProgram } from './running-program.js';

/** The workers compete for jobs, and the load balancer gives several of them to each node. */
export const workerCount: number = chooseSize({ small: 9, full: 50 });
/** The pace of the producer, unless the test waits for jobs or asks for a burst. */
const jobsPerSecond = chooseSize({ small: 5, full: Infinity });
/** A burst occupies every worker twice. */
const burstLength = 2 * workerCount;
/** The producer stays at most this many jobs ahead of the workers. */
const backlogMax = chooseSize({ small: 3 * workerCount, full: 300 });
/** The producer waits for at most this many replies, so that no command times out on a slow machine. */
const unacknowledgedMax = 50;
const pollIntervalMs = 20;
/** BullMQ takes up to a minute to retry a job whose worker has lost its connection. */
const stallTimeoutMs = 90_000;

export class QueueRun {
  private readonly producer: RunningProgram;
  private readonly workers: RunningProgram;
  private readonly doneFile: string;
  private readonly feeder: NodeJS.Timeout;
  private requested = 0;
  /** The number of jobs that the pace allows so far. */
  private allowed = 0;
  /** The jobs with lower numbers may be lost. */
  private firstRequiredJob = 0;

  constructor(file: string, url: string, doneFile: string) {
    writeFileSync(doneFile, '');
    this.doneFile = doneFile;
    const start = (role: string): RunningProgram => {
      const { env, ...program } = prepareProgram(`queues/${file}`, url, role);
      const variables = { ...env, DONE_FILE: doneFile, WORKERS: String(workerCount) };
      return new RunningProgram({ ...program, env: variables });
    };
    this.workers = start('work');
    this.producer = start('produce');
    this.feeder = setInterval(() => this.feedProducer(), pollIntervalMs);
  }

  /** Adds many jobs at once, and resolves as the workers begin, so that a fault hits running commands. */
  async startBurst(): Promise<void> {
    const before = this.readPerformed().length;
    this.allowed = Math.max(this.allowed, this.requested) + burstLength;
    this.feedProducer();
    if (!(await this.waitWhileBusy(() => this.readPerformed().length > before)))
      throw new Error(`the queue has stalled\n${this.describe()}`);
  }

  /** Waits until the workers have performed `total` jobs, and enough from now on to occupy each. */
  async performJobs(total: number): Promise<void> {
    const target = Math.max(total, this.readPerformed().length + workerCount);
    this.allowed = Math.max(this.allowed, target);
    if (!(await this.waitWhileBusy(() => this.readPerformed().length >= target)))
      throw new Error(`the queue has stalled\n${this.describe()}`);
  }

  /**
   * Stops expecting the jobs that have been requested so far, and waits until the workers have
   * performed some later ones.
   */
  async excuseEarlierJobs(): Promise<void> {
    this.firstRequiredJob = this.requested;
    this.allowed = Math.max(this.allowed, this.requested + burstLength);
    const countLaterJobs = (): number =>
      this.readPerformed().filter((job) => this.isRequired(job)).length;
    if (!(await this.waitWhileBusy(() => countLaterJobs() >= workerCount)))
      throw new Error(`the queue has stalled\n${this.describe()}`);
  }

  /** Stops producing, and waits for the remaining jobs. Those still missing then are lost. */
  async drain(): Promise<JobLedger> {
    clearInterval(this.feeder);
    const balance = (): JobLedger => {
      const ledger = balanceLedger(this.producer.lines, this.readPerformed());
      return { ...ledger, missing: ledger.missing.filter((job) => this.isRequired(job)) };
    };
    if (!(await this.waitWhileBusy(() => this.producer.lines.length >= this.requested)))
      throw new Error(`the producer has stalled\n${this.describe()}`);
    await this.waitWhileBusy(() => balance().missing.length === 0);
    return balance();
  }

  stop(): void {
    clearInterval(this.feeder);
    this.producer.kill();
    this.workers.kill();
  }

  describe(): string {
    return `log of the producer:\n${this.producer.log}\nlog of the workers:\n${this.workers.log}`;
  }

  private feedProducer(): void {
    // The pace saves up no jobs while the producer is held back.
    if (this.allowed < this.requested + 1) this.allowed += (jobsPerSecond * pollIntervalMs) / 1000;
    const limit = Math.min(
      Math.floor(this.allowed),
      this.readPerformed().length + backlogMax,
      this.producer.lines.length + unacknowledgedMax,
    );
    while (this.requested < limit) this.producer.writeLine(String(this.requested++));
  }

  private isRequired(job: string): boolean {
    return Number(job) >= this.firstRequiredJob;
  }

  private readPerformed(): readonly string[] {
    return readFileSync(this.doneFile, 'utf8').split('\n').slice(0, -1);
  }

  /** Resolves with true when the condition holds, or with false once no job is performed any more. */
  private async waitWhileBusy(isDone: () => boolean): Promise<boolean> {
    let [performed, deadlineMs] = [-1, Infinity];
    while (performance.now() < deadlineMs) {
      if (this.producer.hasExited || this.workers.hasExited)
        throw new Error(`a program has exited\n${this.describe()}`);
      if (isDone()) return true;
      const { length } = this.readPerformed();
      if (length > performed)
        [performed, deadlineMs] = [length, performance.now() + stallTimeoutMs];
      await sleep(pollIntervalMs);
    }
    return false;
  }
}
