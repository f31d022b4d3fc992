/** Mutants of keyspace notifications and client-side caching. */
import { tests, type Mutant } from './mutant.js';

const notifications = 'resp/pubsub/notifications';
const tracking = 'resp/tracking/tracking';

export const notificationMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'new-leader-repeats-notifications',
    breaks: 'A new leader publishes the keyspace events of its predecessor again',
    file: 'src/resp/pubsub/keyspace-notifier.ts',
    find: '!group.isLeader || term !== group.term',
    replace: '!group.isLeader || term > group.term',
    checks: [tests(notifications, 'D166')],
  },
  {
    name: 'notification-names-forbidden-key',
    breaks: 'A subscriber learns the name of a key that it may not read',
    file: 'src/resp/pubsub/broker.ts',
    find: 'login.mayRead(notification.key)',
    replace: 'login !== undefined',
    checks: [tests(notifications, 'D167')],
  },
  {
    name: 'read-overtakes-tracking',
    breaks: 'A read that is pipelined after CLIENT TRACKING ON starts before the watch',
    file: 'src/resp/tracking/tracking-commands.ts',
    find: 'runsAlone: true,',
    replace: '',
    checks: [tests(tracking, 'D168')],
  },
  {
    name: 'gap-keeps-caches',
    breaks: 'Clients keep their caches although the watch has missed changes',
    file: 'src/resp/tracking/tracker.ts',
    find: 'for (const client of this.clients) this.flush(client);',
    replace: '',
    checks: [tests(tracking, 'D169')],
  },
];
