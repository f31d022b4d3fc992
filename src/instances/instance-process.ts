/**
 * Manages the child process of one instance, and restarts it with exponential backoff when it exits
 * unexpectedly.
 */
import { fork, type ChildProcess } from 'node:child_process';
import type { Config } from '../config/config.js';
import { serverExitCode } from '../config/exit-codes.js';
import { addAllocatorVariables } from '../config/runtime.js';
import type { Topology } from '../meta/topology/topology.js';
import type { Cancel, Clock } from '../runtime/clock.js';
import { Backoff } from '../runtime/retry.js';
import { withTimeout } from '../runtime/waits.js';
import type { Log } from '../observe/log.js';
import {
  optionsVariable,
  stopTimeoutMs,
  type SupervisorRequest,
  type InstanceMessage,
} from './channel.js';
import { stopSignals } from '../runtime/signals.js';

/** The initial restart delay. It doubles after each run that is shorter than `stableRunMs`. */
const restartDelayMsMin = 1000;
const restartDelayMsMax = 30_000;
const stableRunMs = 60_000;
const requestTimeoutMs = 10_000;

export interface InstanceOptions {
  /** The number of the instance on its host, starting at 1. */
  readonly instance: number;
  /** Returns the instance's options. Called for every start. */
  readonly config: () => Config;
  /** The path of the server's entry script. */
  readonly program: string;
  readonly clock: Clock;
  readonly log: Log;
  /** Called when the instance has exited because of its options, which all instances share. */
  readonly onInvalidOptions: () => void;
}

export class InstanceProcess {
  /** Resolves to true once the first process is serving, or to false if it exits before that. */
  readonly started: Promise<boolean>;
  /** The instance's node id while it is serving, otherwise undefined. */
  node: number | undefined;
  private readonly options: InstanceOptions;
  private readonly pendingRequests = new Map<
    number,
    (outcome: Topology | Error | undefined) => void
  >();
  private child: ChildProcess | undefined;
  private stopResult: Promise<boolean> | undefined;
  private onStarted: ((serves: boolean) => void) | undefined;
  private onStopped: ((isClean: boolean) => void) | undefined;
  private cancelRestart: Cancel | undefined;
  private readonly restartBackoff = new Backoff(restartDelayMsMin, restartDelayMsMax);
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

  /**
   * Asks the instance to execute an optional metadata command, and returns its topology if that is
   * newer than `knownVersion`. Rejects on failure or timeout.
   */
  request(knownVersion: number, command?: object): Promise<Topology | undefined> {
    const { clock, instance } = this.options;
    const message: SupervisorRequest = { id: ++this.lastRequestId, knownVersion, command };
    const answer = new Promise<Topology | undefined>((resolve, reject) => {
      this.pendingRequests.set(message.id, (outcome) =>
        outcome instanceof Error ? reject(outcome) : resolve(outcome),
      );
      this.child?.send(message, (error) => {
        if (error !== null) reject(error);
      });
    });
    return withTimeout(clock, requestTimeoutMs, answer, () => {
      throw new Error(`instance ${instance} has not answered within ${requestTimeoutMs} ms`);
    }).finally(() => this.pendingRequests.delete(message.id));
  }

  /**
   * Stops the instance permanently. Resolves to false if its last process failed or had to be
   * killed.
   */
  stop(): Promise<boolean> {
    const { child } = this;
    this.node = undefined;
    this.cancelRestart?.();
    this.stopResult ??= new Promise((resolve) => {
      if (child === undefined) {
        resolve(!this.hasFailed);
        return;
      }
      const cancel = this.options.clock.after(stopTimeoutMs, () => child.kill('SIGKILL'));
      this.onStopped = (isClean) => {
        cancel();
        resolve(isClean);
      };
      child.kill('SIGTERM');
    });
    return this.stopResult;
  }

  private start(): void {
    const { instance, config, program, clock, log } = this.options;
    const startedMs = clock.monotonicMs();
    const nodeConfig = config();
    // The arguments only label the process in `ps`; the options are passed in the environment.
    const child = fork(program, ['instance', String(instance)], {
      env: {
        ...addAllocatorVariables(process.env, nodeConfig.memoryMib),
        [optionsVariable]: JSON.stringify(nodeConfig),
      },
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
      if (clock.monotonicMs() - startedMs >= stableRunMs) this.restartBackoff.reset();
      this.handleExit(code, signal);
    });
  }

  private handleMessage(message: InstanceMessage): void {
    const { instance, log } = this.options;
    if (message.kind !== 'serving') {
      const outcome = message.kind === 'answer' ? message.topology : new Error(message.reason);
      this.pendingRequests.get(message.id)?.(outcome);
    } else if (this.stopResult === undefined) {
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
    // Dying from a stop signal is not a failure: a node that is still loading has no signal
    // handler, and no leadership to transfer.
    this.hasFailed = code !== 0 && !stopSignals.some((each) => each === signal);
    for (const finish of this.pendingRequests.values()) finish(new Error(description));
    if (code === serverExitCode.usage) this.options.onInvalidOptions();
    this.onStarted?.(false);
    // The first start of instance 1 validates the options and data directory for all instances, so
    // its failure stops the service instead of causing a restart.
    if (this.stopResult !== undefined || (instance === 1 && !this.hasServed)) {
      if (this.hasFailed) log('error', { instance }, description);
      this.onStopped?.(!this.hasFailed);
      return;
    }
    const level = this.hasFailed ? 'error' : 'info';
    const delayMs = this.restartBackoff.nextMs();
    log(level, { instance }, `${description}: it starts again in ${delayMs / 1000} s`);
    this.cancelRestart = clock.after(delayMs, () => this.start());
  }
}
