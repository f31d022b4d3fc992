/** Bugs in the backpressure, the pub/sub relay and the timeouts of the Redis ports. */
import { tests, type Mutant } from './mutant.js';

export const redisFlowMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'pipeline-not-read-ahead',
    breaks: 'A client that writes its whole pipeline before it reads deadlocks (D250)',
    file: 'src/resp/connection/buffers/flow-control.ts',
    find: "admission.isAdmitted && this.request('readAhead')",
    replace: "!admission.isAdmitted && this.request('readAhead')",
    checks: [tests('resp/connection/buffer-budget', 'D250')],
  },
  {
    name: 'script-reads-not-reported',
    breaks: 'A cache stays outdated after a script has read an undeclared key (D947)',
    file: 'src/resp/commands/scripting/script-calls.ts',
    find: 'if (callee.isRead) job.scriptReads',
    replace: 'if (!callee.isRead) job.scriptReads',
    checks: [tests('resp/tracking/tracking', 'D947')],
  },
  {
    name: 'relay-stream-never-open',
    breaks: 'Subscribers stay connected although a crashed node has lost their messages (D948)',
    file: 'src/resp/pubsub/relay.ts',
    find: 'queue.isOpen = isActive || queue',
    replace: 'queue.isOpen = isActive && queue',
    checks: [tests('resp/pubsub/relay', 'D948')],
  },
  {
    name: 'reads-fill-the-window',
    breaks: 'A connection reads thousands of large values at once (D826)',
    file: 'src/resp/connection/pipeline.ts',
    find: 'this.readsInFlight >= readsInFlightMax',
    replace: 'this.readsInFlight >= 100 * readsInFlightMax',
    checks: [tests('resp/connection/long-pipelines', 'D826')],
  },
  {
    name: 'batch-outgrows-its-receipt',
    breaks: 'A lost leader makes the replies of a long pipeline of pops unknown (D140)',
    file: 'src/resp/connection/command-batch.ts',
    find: 'hasWrite ||= !isRead(entry);',
    replace: 'hasWrite &&= !isRead(entry);',
    checks: [tests('resp/connection/long-pipelines', 'D140')],
  },
  {
    name: 'burst-starts-at-once',
    breaks: 'Commands start although the memory budget has no room for them (D251)',
    file: 'src/resp/connection/buffers/buffer-budget.ts',
    find: "this.waiting.start.size > 0 || !this.hasRoom('start')",
    replace: 'this.waiting.start.size > 0',
    checks: [tests('resp/connection/buffer-budget', 'D251')],
  },
  {
    name: 'repeated-batch-delivered-again',
    breaks: 'A relayed message is delivered twice if its acknowledgement is lost (D252)',
    file: 'src/resp/pubsub/relay-receiver.ts',
    find: 'sequence + index >= expected',
    replace: 'index >= 0',
    checks: [tests('resp/pubsub/relay', 'D252')],
  },
  {
    name: 'new-leader-restarts-timeout',
    breaks: 'A blocking command waits for its whole timeout again at a new leader (D253)',
    file: 'src/resp/execution/slot-job.ts',
    find: 'ms - (measureElapsedMs?.() ?? 0)',
    replace: 'Math.max(ms, measureElapsedMs?.() ?? 0)',
    checks: [tests('resp/execution/blocking-timeouts', 'D253')],
  },
  {
    name: 'publish-replies-before-the-relay',
    breaks:
      'PUBLISH replies before the other nodes have its message, so a later one overtakes it (D800)',
    file: 'src/resp/connection/pipeline.ts',
    find: 'pending.isHeld = true;',
    replace: 'pending.isHeld = !publishes;',
    checks: [tests('resp/pubsub/relay')],
  },
];
