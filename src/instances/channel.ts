/**
 * The channel between a supervisor and an instance, and the instance's end of it. The supervisor reads and changes
 * the cluster through its instances, so it needs no connection or rights of its own.
 */
import type { Config } from '../config/config.js';
import { messageOf } from '../errors.js';
import type { Topology } from '../meta/topology.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { QuorateNode } from '../node/node.js';

/** Variable that brings an instance its checked options, as JSON. */
export const optionsVariable = 'QUORATE_OPTIONS_OF_INSTANCE';
export const stopSignals = ['SIGTERM', 'SIGINT', 'SIGHUP'] as const;
/** Time after which an instance that does not stop is killed. */
export const stopMsMax = 30_000;

export interface SupervisorRequest {
  readonly id: number;
  readonly knownVersion: number;
  /** Command of the metadata group to run before the answer. */
  readonly command: object | undefined;
}

export type InstanceMessage =
  | { readonly kind: 'serving'; readonly node: number }
  /** `topology`: only one that is newer than the known version. */
  | { readonly kind: 'answer'; readonly id: number; readonly topology: Topology | undefined }
  | { readonly kind: 'refusal'; readonly id: number; readonly reason: string };

/** Returns the options of this process if a supervisor has started it. */
export function readSupervisorOptions(): Config | undefined {
  const text = process.env[optionsVariable];
  return text === undefined ? undefined : (JSON.parse(text) as Config);
}

/** Ends this instance with its supervisor: the system closes the channel even after SIGKILL. */
export function exitWithSupervisor(clock: Clock, log: Log): void {
  const stop = (): void => {
    log('warn', {}, 'the supervisor has ended: this instance stops');
    clock.after(stopMsMax, () => process.kill(process.pid, 'SIGKILL'));
    process.kill(process.pid, 'SIGTERM');
  };
  if (process.connected) process.once('disconnect', stop);
  else stop();
}

/** Answers the supervisor, and resolves when this instance is to stop. */
export function serveSupervisor(node: QuorateNode, log: Log): Promise<void> {
  const send = (message: InstanceMessage): void => {
    process.send?.(message, (error: Error | null) => {
      if (error !== null) log('warn', { error: error.message }, 'cannot answer the supervisor');
    });
  };
  process.on(
    'message',
    (request: SupervisorRequest) => void handleRequest(node, request).then(send),
  );
  return new Promise((resolve) => {
    // Not `once`: a signal to the process group arrives twice, directly and through the supervisor.
    for (const signal of stopSignals) process.on(signal, resolve);
    send({ kind: 'serving', node: node.id });
  });
}

async function handleRequest(
  node: QuorateNode,
  { id, knownVersion, command }: SupervisorRequest,
): Promise<InstanceMessage> {
  try {
    if (command !== undefined) await node.changeCluster(command);
  } catch (error) {
    return { kind: 'refusal', id, reason: messageOf(error) };
  }
  const { topology } = node;
  return { kind: 'answer', id, topology: topology.version > knownVersion ? topology : undefined };
}
