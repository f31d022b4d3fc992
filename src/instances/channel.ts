/**
 * Defines the IPC protocol between the supervisor and an instance, and implements the instance's
 * side. The supervisor reads and changes the cluster through its instances, so it needs no
 * connection or credentials of its own.
 */
import type { Config } from '../config/config.js';
import { messageOf } from '../runtime/errors.js';
import type { Topology } from '../meta/topology/topology.js';
import type { Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import type { RestartableNode } from '../node/restartable-node.js';
import { stopSignals } from '../runtime/signals.js';

/** The environment variable that passes the validated options to an instance, as JSON. */
export const optionsVariable = 'QUORATE_OPTIONS_OF_INSTANCE';
/** How long an instance may take to stop before it is killed. */
export const stopTimeoutMs = 30_000;

export interface SupervisorRequest {
  readonly id: number;
  /** The version of the topology that the supervisor already has. */
  readonly knownVersion: number;
  /** A metadata command that the instance should execute before it replies. */
  readonly command: object | undefined;
}

export type InstanceMessage =
  | { readonly kind: 'serving'; readonly node: number }
  /**
   * A successful reply. It includes the topology only if that is newer than the request's
   * `knownVersion`.
   */
  | { readonly kind: 'answer'; readonly id: number; readonly topology: Topology | undefined }
  | { readonly kind: 'refusal'; readonly id: number; readonly reason: string };

/**
 * Returns the options that a supervisor passed to this process, or undefined if no supervisor
 * started it.
 */
export function readSupervisorOptions(): Config | undefined {
  const text = process.env[optionsVariable];
  return text === undefined ? undefined : (JSON.parse(text) as Config);
}

/**
 * Stops this instance when its supervisor exits. The operating system closes the IPC channel even
 * if the supervisor gets SIGKILL.
 */
export function exitWithSupervisor(clock: Clock, log: Log): void {
  const stop = (): void => {
    log('warn', {}, 'the supervisor has ended: this instance stops');
    clock.after(stopTimeoutMs, () => process.kill(process.pid, 'SIGKILL'));
    process.kill(process.pid, 'SIGTERM');
  };
  if (process.connected) process.once('disconnect', stop);
  else stop();
}

/** Handles the supervisor's requests, and resolves when this instance receives a stop signal. */
export function serveSupervisor(node: RestartableNode, log: Log): Promise<void> {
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
    // Use `on`, not `once`: a signal to the process group arrives twice, directly and through the
    // supervisor.
    for (const signal of stopSignals) process.on(signal, resolve);
    send({ kind: 'serving', node: node.id });
  });
}

async function handleRequest(
  node: RestartableNode,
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
