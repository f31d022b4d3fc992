/** The process of one instance, as its supervisor sees it: started again whenever it ends unasked. */
import { fork, type ChildProcess } from 'node:child_process';
import type { Config } from '../config/config.js';
import type { Topology } from '../meta/topology.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import {
  optionsVariable,
  stopMsMax,
  stopSignals,
  type SupervisorRequest,
  type InstanceMessage,
} from './channel.js';

/** Pause before a restart. It doubles with each run that is shorter than `steadyMs`. */
const restartDelayMsMin = 1000;
const restartDelayMsMax = 30_000;
const stableRunMs = 60_000;
const requestTimeoutMs = 10_000;

export interface InstanceOptions {
  readonly instance: number;
  /** Gives the options for a start. */
  readonly config: () => Config;
  /** Path of the server's entry. */
  readonly program: string;
  readonly clock: Clock;
  readonly log: Log;
}

export class InstanceProcess {
  /** Resolves with true when the first run serves, with false if it ends before that. */
  readonly started: Promise<boolean>;
  /** Id of its node while it serves. */
  node: number | undefined;
  private readonly options: InstanceOptions;
  private readonly pendingRequests = new Map<
    number,
    (outcome: Topology | Error | undefined) => void
  >();
  private child: ChildProcess | undefined;
  private stopped: Promise<boolean> | undefined;
  private onStarted: ((serves: boolean) => void) | undefined;
  private onStopped: ((isClean: boolean) => void) | undefined;
  private cancelRestart: Cancel | undefined;
  private restartDelayMs = restartDelayMsMin;
  private lastRequestId = 0;
  private hasServed = false;
  private hasFailed = false;

  constructor(options: InstanceOptions) {
    this.options = options;
    this.started = new Promise((resolve) => {
      this.onStarted = resolve;
    });
    this.start();
  }

  /** Runs the command, if any, and returns the topology if it is newer. Rejects with the reason. */
  request(knownVersion: number, command?: object): Promise<Topology | undefined> {
    const { clock, instance } = this.options;
    const message: SupervisorRequest = { id: ++this.lastRequestId, knownVersion, command };
    return new Promise((resolve, reject) => {
      const finish = (outcome: Topology | Error | undefined): void => {
        cancel();
        this.pendingRequests.delete(message.id);
        if (outcome instanceof Error) reject(outcome);
        else resolve(outcome);
      };
      const cancel = clock.after(requestTimeoutMs, () => {
        finish(new Error(`instance ${instance} has not answered within ${requestTimeoutMs} ms`));
      });
      this.pendingRequests.set(message.id, finish);
      this.child?.send(message, (error) => {
        if (error !== null) finish(error);
      });
    });
  }

  /** Stops it for good. Resolves with false if its last run has failed, or had to be killed. */
  stop(): Promise<boolean> {
    const { child } = this;
    this.node = undefined;
    this.cancelRestart?.();
    this.stopped ??= new Promise((resolve) => {
      if (child === undefined) {
        resolve(!this.hasFailed);
        return;
      }
      const cancel = this.options.clock.after(stopMsMax, () => child.kill('SIGKILL'));
      this.onStopped = (isClean) => {
        cancel();
        resolve(isClean);
      };
      child.kill('SIGTERM');
    });
    return this.stopped;
  }

  private start(): void {
    const { instance, config, program, clock, log } = this.options;
    const startedMs = clock.monotonicMs();
    // The arguments only name the process for `ps`.
    const child = fork(program, ['instance', String(instance)], {
      env: { ...process.env, [optionsVariable]: JSON.stringify(config()) },
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
    });
    this.child = child;
    child.on('message', (message: InstanceMessage) => {
      this.handleMessage(message);
    });
    child.on('error', (error) => {
      log('error', { instance, error: error.message }, 'cannot start or signal an instance');
    });
    child.once('close', (code, signal) => {
      if (clock.monotonicMs() - startedMs >= stableRunMs) this.restartDelayMs = restartDelayMsMin;
      this.handleExit(code, signal);
    });
  }

  private handleMessage(message: InstanceMessage): void {
    const { instance, log } = this.options;
    if (message.kind !== 'serving') {
      const outcome = message.kind === 'answer' ? message.topology : new Error(message.reason);
      this.pendingRequests.get(message.id)?.(outcome);
    } else if (this.stopped === undefined) {
      const { node } = message;
      this.node = node;
      this.hasServed = true;
      log('info', { instance, node, pid: this.child?.pid }, `instance ${instance} serves`);
      this.onStarted?.(true);
    }
  }

  private handleExit(code: number | null, signal: string | null): void {
    const { instance, clock, log } = this.options;
    const description = `instance ${instance} has ended with ${signal ?? `exit code ${code}`}`;
    this.child = undefined;
    this.node = undefined;
    // A node that does not serve yet has no signal handler, and nothing to hand over.
    this.hasFailed = code !== 0 && !stopSignals.some((each) => each === signal);
    for (const finish of this.pendingRequests.values()) finish(new Error(description));
    this.onStarted?.(false);
    // The first start of instance 1 checks options and directory for all: its failure ends the service.
    if (this.stopped !== undefined || (instance === 1 && !this.hasServed)) {
      if (this.hasFailed) log('error', { instance }, description);
      this.onStopped?.(!this.hasFailed);
      return;
    }
    const level = this.hasFailed ? 'error' : 'info';
    log(level, { instance }, `${description}: it starts again in ${this.restartDelayMs / 1000} s`);
    this.cancelRestart = clock.after(this.restartDelayMs, () => {
      this.start();
    });
    this.restartDelayMs = Math.min(restartDelayMsMax, 2 * this.restartDelayMs);
  }
}
