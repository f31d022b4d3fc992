/** Mutants of the events that replicas keep, and of the order in which watches deliver them. */
import { tests, type Mutant } from './mutant.js';

const eventTests = tests('shard/history/events');
const serviceTests = tests('watch/watch-service');

export const eventMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'events-published-before-write',
    breaks: 'Watchers see events before their batch is in the engine (W1)',
    file: 'src/shard/apply/shard-machine.ts',
    find: '    overlay.writeTo(batch);',
    replace: 'overlay.writeTo(batch); this.history.publish(state.events, this.lastCommandIndex);',
    checks: [tests('shard/history/events', 'invisible')],
  },
  {
    name: 'history-survives-load',
    breaks: 'A history reports no gap for the entries that a restart or a snapshot skipped (W2)',
    file: 'src/shard/history/event-history.ts',
    find: 'this.dropThrough(floor);',
    replace: 'void floor;',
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
];
