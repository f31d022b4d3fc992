/**
 * Implements grpc.health.v1. The service names '' and 'quorate.v1.KV' stand for the node, and names
 * such as 'shard/1' for its replicas. A shard that leaves the node becomes unknown again, which the
 * grpc-health-check library cannot express.
 */
import { status, type ServerUnaryCall, type ServerWritableStream } from '@grpc/grpc-js';
import type { sendUnaryData, Server } from '@grpc/grpc-js';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { loadServiceDefinition } from '../../../../proto/definitions.js';
import { truncateMessage } from '../../../wire/status.js';

/**
 * The path of health.proto in the grpc-health-check package. The package's code is not imported,
 * because it would load another copy of protobufjs.
 */
export const healthProtoPath = join(
  createRequire(import.meta.url).resolve('grpc-health-check'),
  '../../../proto/health/v1/health.proto',
);

/** The values of the ServingStatus enum in health.proto. */
const ServingStatus = { serving: 1, notServing: 2, serviceUnknown: 3 } as const;
type ServingStatus = (typeof ServingStatus)[keyof typeof ServingStatus];

interface HealthRequest {
  readonly service: string;
}
interface HealthReply {
  readonly status: ServingStatus;
}
type WatchCall = ServerWritableStream<HealthRequest, HealthReply>;

/** The properties of a shard replica that determine its health. */
export interface ReplicaState {
  readonly id: number;
  readonly isRestoring: boolean;
  readonly leaderNode: number | undefined;
}

export class Health {
  /** Maps the id of each local shard to whether its replica can serve. */
  private readonly isServingByShard = new Map<number, boolean>();
  private readonly statuses = new Map<string, ServingStatus>();
  private readonly watchers = new Set<WatchCall>();

  addTo(server: Server): void {
    server.addService(loadServiceDefinition(healthProtoPath, 'grpc.health.v1.Health'), {
      Check: (
        { request }: ServerUnaryCall<HealthRequest, HealthReply>,
        callback: sendUnaryData<HealthReply>,
      ) => {
        const found = this.statuses.get(request.service);
        if (found !== undefined) callback(null, { status: found });
        else {
          const details = truncateMessage(`unknown service '${request.service}'`);
          callback({ code: status.NOT_FOUND, details });
        }
      },
      Watch: (call: WatchCall) => {
        this.watch(call);
      },
      List: (_call: unknown, callback: sendUnaryData<object>) => {
        const statuses = [...this.statuses].map(([name, found]) => [name, { status: found }]);
        callback(null, { statuses: Object.fromEntries(statuses) });
      },
    });
  }

  /**
   * Updates all statuses and notifies watchers of changes. Called periodically; `serving` is the
   * status of the node as a whole, and `servesKeys` is that of its KV service.
   */
  update(serving: boolean, replicas: readonly ReplicaState[], servesKeys = serving): void {
    this.setStatus('', toServingStatus(serving));
    this.setStatus('quorate.v1.KV', toServingStatus(servesKeys));
    for (const { id, isRestoring, leaderNode } of replicas)
      this.setShard(id, !isRestoring && leaderNode !== undefined);
    if (this.isServingByShard.size <= replicas.length) return;
    const present = new Set(replicas.map(({ id }) => id));
    for (const id of this.isServingByShard.keys())
      if (!present.has(id)) this.setShard(id, undefined);
  }

  /** Sets every service to NOT_SERVING, because the node is about to stop. */
  markNotServing(): void {
    for (const name of this.statuses.keys()) this.setStatus(name, ServingStatus.notServing);
  }

  /**
   * Ends all Watch streams, which would otherwise keep their connections open until the shutdown
   * timeout.
   */
  close(): void {
    for (const call of this.watchers)
      call.emit('error', { code: status.UNAVAILABLE, details: 'the node is shutting down' });
  }

  /**
   * Updates a shard's status, or removes it if `serves` is undefined. The call is cheap if nothing
   * has changed.
   */
  private setShard(id: number, serves: boolean | undefined): void {
    if (this.isServingByShard.get(id) === serves) return;
    if (serves === undefined) this.isServingByShard.delete(id);
    else this.isServingByShard.set(id, serves);
    this.setStatus(`shard/${id}`, serves === undefined ? undefined : toServingStatus(serves));
  }

  /** Sets a service's status and notifies its watchers. An undefined status removes the service. */
  private setStatus(name: string, serves: ServingStatus | undefined): void {
    if (this.statuses.get(name) === serves) return;
    if (serves === undefined) this.statuses.delete(name);
    else this.statuses.set(name, serves);
    for (const call of this.watchers) if (call.request.service === name) this.sendStatus(call);
  }

  private watch(call: WatchCall): void {
    this.watchers.add(call);
    const removeWatcher = (): void => {
      this.watchers.delete(call);
    };
    call.on('cancelled', removeWatcher);
    call.on('error', removeWatcher);
    this.sendStatus(call);
  }

  private sendStatus(call: WatchCall): void {
    call.write({ status: this.statuses.get(call.request.service) ?? ServingStatus.serviceUnknown });
  }
}

function toServingStatus(serves: boolean): ServingStatus {
  return serves ? ServingStatus.serving : ServingStatus.notServing;
}
