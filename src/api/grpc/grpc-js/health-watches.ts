/**
 * Limits the streams of grpc.health.v1.Health/Watch.
 *
 * Invariant: every connection may have one health watch, even before it authenticates. A
 * channel with client-side health checking (gRFC A17) sends no call on a connection whose watch is
 * refused. The connection budget bounds these first watches, and all further ones share one limit.
 */
import { overloadedError } from '../../../runtime/errors.js';
import type { ReplyFlowControl } from '../reply-flow.js';
import type { AdmittedCall } from './handlers.js';

export const healthWatchPath = '/grpc.health.v1.Health/Watch';
/** The maximum number of health watches on a node, not counting the first of each connection. */
export const extraHealthWatchesMax = 1000;

export class HealthWatches {
  /**
   * These connections have their first health watch open. Each is identified by its
   * `ReplyFlowControl` object.
   */
  private readonly connections = new Set<ReplyFlowControl>();
  private readonly extraWatches = new Set<AdmittedCall>();

  get connectionCount(): number {
    return this.connections.size;
  }

  get extraCount(): number {
    return this.extraWatches.size;
  }

  hasWatch(connection: ReplyFlowControl): boolean {
    return this.connections.has(connection);
  }

  /** Registers a new watch. Throws KvError if it exceeds the limit. */
  add(call: AdmittedCall): void {
    call.isFirstHealthWatch = !this.connections.has(call.flow);
    if (call.isFirstHealthWatch) this.connections.add(call.flow);
    else if (this.extraWatches.size < extraHealthWatchesMax) this.extraWatches.add(call);
    else
      throw overloadedError(
        `too many watchers: this node serves one health watch per connection, and ${extraHealthWatchesMax} more: use Check instead`,
        { limit: extraHealthWatchesMax },
      );
  }

  remove(call: AdmittedCall): void {
    if (call.isFirstHealthWatch === true) this.connections.delete(call.flow);
    else this.extraWatches.delete(call);
  }
}
