/** The export `quorate/testing`: local clusters, fault injection and a linearizability checker. */
export { startCluster, type StartClusterOptions } from './start-cluster.js';
export type { SlowOptions, TestCluster, TestNode, WaitOptions } from './test-cluster.js';
export type { ClientProxy, DropReplyOptions } from './network/client-proxy.js';
export type { Distance } from './network/distances.js';
export { FaultUnavailableError } from './network/network.js';
export { checkLinearizable, LinearizabilityError } from './history/check-linearizable.js';
export { checkStrictSerializable, type TxnStep } from './history/strict-serializability.js';
export { readHistory, type Operation, type Verdict } from './history/history.js';
export type { SearchLimits } from './history/linearizability.js';
export {
  counterModel,
  listModel,
  registerModel,
  type Model,
  type ModelFactory,
} from './history/models.js';
export {
  HistoryRecorder,
  NotAppliedError,
  type Invocation,
  type RecorderOptions,
} from './history/recorder.js';
