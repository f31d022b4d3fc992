/** The two ways to send a batch to a node: over a shared stream, or as a unary RPC. */
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import type { Connections } from '../connections.js';
import { Pipeline, type BatchCallback } from './pipeline.js';
import { asKvError, callUnary } from '../unary-call.js';
import { rpc } from '../../wire/rpc.js';

export interface OutgoingBatch {
  readonly endpoint: string;
  /** The request. Its `timeoutMs` applies to this attempt only. */
  readonly request: BatchRequest & { readonly timeoutMs: number };
  /** The latest deadline among the batch's operations, in milliseconds since 1970. */
  readonly deadline: number;
}

export interface BatchSender {
  /** Returns whether another batch may be sent to this endpoint now. */
  hasCapacity(endpoint: string): boolean;
  /** Sends a batch. Calls `done` exactly once, and never synchronously. */
  send(batch: OutgoingBatch, done: BatchCallback): void;
  close(): void;
}

/**
 * The limit on RPCs in flight to one node, which is half of the streams that a node allows per
 * connection.
 */
const callsInFlightMax = 512;

/** Sends batches over one Pipeline stream per endpoint. */
export class PipelineSender implements BatchSender {
  private readonly connections: Connections;
  private readonly pipelines = new Map<string, Pipeline>();

  constructor(connections: Connections) {
    this.connections = connections;
  }

  hasCapacity(endpoint: string): boolean {
    return this.pipelines.get(endpoint)?.hasCapacity ?? true;
  }

  send({ endpoint, request }: OutgoingBatch, done: BatchCallback): void {
    let pipeline = this.pipelines.get(endpoint);
    if (pipeline === undefined) {
      pipeline = new Pipeline(endpoint, this.connections);
      this.pipelines.set(endpoint, pipeline);
    }
    pipeline.send(request, done);
  }

  close(): void {
    for (const pipeline of this.pipelines.values()) pipeline.close();
    this.pipelines.clear();
  }
}

/** Sends each batch as a unary RPC. */
export class UnarySender implements BatchSender {
  private readonly connections: Connections;
  private readonly callCountByEndpoint = new Map<string, number>();

  constructor(connections: Connections) {
    this.connections = connections;
  }

  hasCapacity(endpoint: string): boolean {
    return (this.callCountByEndpoint.get(endpoint) ?? 0) < callsInFlightMax;
  }

  send({ endpoint, request, deadline }: OutgoingBatch, done: BatchCallback): void {
    const options = { endpoint, deadline, attemptMs: request.timeoutMs };
    this.adjustCallCount(endpoint, 1);
    callUnary(this.connections, rpc.batch, request, options).then(
      (reply: BatchReply) => {
        this.adjustCallCount(endpoint, -1);
        done(undefined, reply);
      },
      (error: unknown) => {
        this.adjustCallCount(endpoint, -1);
        done(asKvError(error), undefined);
      },
    );
  }

  close(): void {
    // There is nothing to release: closing the connections ends the RPCs in flight.
  }

  private adjustCallCount(endpoint: string, change: number): void {
    const count = (this.callCountByEndpoint.get(endpoint) ?? 0) + change;
    if (count === 0) this.callCountByEndpoint.delete(endpoint);
    else this.callCountByEndpoint.set(endpoint, count);
  }
}
