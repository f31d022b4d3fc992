/** The simulators that the CLI can run: one Raft group, whole nodes, or nodes with watches, transactions or a hasty operator. */
import { runCoreSim } from './group/core-sim.js';
import { covered } from './coverage.js';
import { runNodeSim } from './node/node-sim.js';
import { nodeCovered, nodeRare } from './node/node-coverage.js';
import { operatorKind } from './operator/operator-sim.js';
import { txnKind } from './txn/txn-sim.js';
import { watchKind } from './watch/watch-sim.js';

export interface SimOptions {
  readonly seed: number;
  /** The duration of the fault phase in virtual seconds. Healing follows it. */
  readonly seconds: number;
  /** The number of trace lines to keep, or 0 for none. */
  readonly traceLines: number;
  readonly print?: (line: string) => void;
}

export interface SimResult {
  readonly seed: number;
  /** The hash of the trace, which is the same for every run of one seed. */
  readonly hash: string;
  readonly coverage: Readonly<Record<string, number>>;
  /** The reason for the failure with its stack, or undefined if the run passed. */
  readonly failure: string | undefined;
  readonly lines: readonly string[];
}

export interface SimKind {
  readonly name: string;
  /** The default duration of the fault phase in virtual seconds. */
  readonly seconds: number;
  /** The number of seeds from which every event in `covered` is expected to have occurred. */
  readonly coverageSeedsMin: number;
  readonly covered: readonly string[];
  /** The events of `covered` that are too rare to be required. */
  readonly rare: readonly string[];
  /** Runs one seed. Failures are returned in the result, so this never rejects. */
  run(options: SimOptions): Promise<SimResult>;
}

export const coreKind: SimKind = {
  name: 'core',
  seconds: 20,
  coverageSeedsMin: 1000,
  covered,
  rare: [],
  run: (options) => Promise.resolve(runCoreSim(options)),
};

export const nodeKind: SimKind = {
  name: 'node',
  seconds: 6,
  coverageSeedsMin: 500,
  covered: nodeCovered,
  rare: nodeRare,
  run: runNodeSim,
};

export const simKinds: readonly SimKind[] = [coreKind, nodeKind, watchKind, txnKind, operatorKind];
