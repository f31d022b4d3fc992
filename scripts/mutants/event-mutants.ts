/** Mutants of the events that replicas keep, and of the order in which watches deliver them. */
import { tests, type Mutant } from './mutant.js';

const eventTests = tests('shard/watch/events');
const historyTests = tests('shard/watch/history');
const serviceTests = tests('watch/watch-service');
const simulation = tests('sim/watch/watch-sim', 'replay');

export const eventMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'events-published-before-write',
    breaks: 'Watchers see events before their batch is in the engine (W1)',
    file: 'src/shard/apply/shard-machine.ts',
    find: '    overlay.writeTo(batch);',
    replace: 'overlay.writeTo(batch); this.history.publish(state.events, this.lastCommandIndex);',
    checks: [tests('shard/watch/events', 'invisible')],
  },
  {
    name: 'overwrite-hides-expiry',
    breaks: 'A key that is overwritten after it has expired gets no `expired` event (W1)',
    file: 'src/shard/apply/stored-values.ts',
    find: "if (hasExpired) this.recordRemoval(slot, key, 'expired');",
    replace: '',
    checks: [eventTests],
  },
  {
    name: 'expiry-revision-of-hash-slot',
    breaks: 'A key that expires on its way into a pin gets a revision above its next put (W1)',
    file: 'src/shard/apply/stored-values.ts',
    find: 'const owner = this.state.findSlot(key);',
    replace: 'const owner = slot;',
    checks: [eventTests],
  },
  {
    name: 'activation-before-handover',
    breaks:
      "A watch delivers a slot's events from its new shard before those from its old one (W1)",
    file: 'src/watch/slots-in-transit.ts',
    find: 'target !== shard',
    replace: 'shard < 0',
    checks: [serviceTests, simulation],
  },
  {
    name: 'history-survives-load',
    breaks: 'A history reports no gap for the entries that a restart or a snapshot skipped (W2)',
    file: 'src/shard/watch/event-history.ts',
    find: 'this.dropThrough(floor);',
    replace: 'void floor;',
    checks: [eventTests],
  },
  {
    name: 'oversized-entry-leaves-no-gap',
    breaks: 'The events of an entry that exceeds the history are dropped silently (W2)',
    file: 'src/shard/watch/event-history.ts',
    find: 'this.dropThrough(index);',
    replace: '',
    checks: [historyTests],
  },
  {
    name: 'flush-leaves-no-mark',
    breaks: 'FLUSHALL deletes keys without telling their watchers (W2)',
    file: 'src/shard/apply/apply-flush.ts',
    find: 'if (spans.length > 0)',
    replace: 'if (spans.length < 0)',
    checks: [eventTests],
  },
  {
    name: 'token-after-fragment',
    breaks: 'A token follows the first fragment of a log entry (W3)',
    file: 'src/watch/shard-merge.ts',
    find: 'return this.fragmented === undefined;',
    replace: 'this.fragmented = undefined; return true;',
    checks: [serviceTests],
  },
  {
    name: 'stalled-watcher-is-sent-more',
    breaks: 'Replies pile up for a watcher that does not read (W4)',
    file: 'src/watch/shard-merge.ts',
    find: 'this.isClosed || this.owner.isStalled',
    replace: 'this.isClosed',
    checks: [serviceTests, simulation],
  },
];
