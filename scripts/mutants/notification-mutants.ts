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
    name: 'job-notifications-overtake',
    breaks: "A job's keyspace events overtake those of an earlier direct write",
    file: 'src/resp/pubsub/outbox.ts',
    find: 'if (position !== undefined) this.notifier?.publishUpTo(position);',
    replace: 'void position;',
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
    name: 'broadcast-names-forbidden-key',
    breaks: 'A client in BCAST mode learns the name of a key that it may not read',
    file: 'src/resp/tracking/tracker.ts',
    find: '!isTold(client) || !client.mayRead(storedKey)',
    replace: '!isTold(client)',
    checks: [tests(tracking, 'D167')],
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
    name: 'invalidation-overtakes-reply',
    breaks: 'An invalidation arrives before the outdated reply that it concerns',
    file: 'src/resp/connection/reply-queue.ts',
    find: 'next === undefined ? -1 :',
    replace: 'next === undefined ? (entry.reply ? 0 : -1) :',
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
  {
    name: 'failed-watch-keeps-clients',
    breaks: 'A node that is cut off keeps its caching clients',
    file: 'src/resp/tracking/tracker.ts',
    find: 'else for (const client of this.clients) client.disconnect();',
    replace: '',
    checks: [tests(tracking, 'D169')],
  },
  {
    name: 'eviction-is-silent',
    breaks: 'A key leaves the tracking table without an invalidation',
    file: 'src/resp/tracking/tracker.ts',
    find: 'reader.invalidate([tableKey.slice(1)]);',
    replace: 'void [reader, tableKey];',
    checks: [tests(tracking, 'D169')],
  },
  {
    name: 'noloop-hides-shared-commit',
    breaks: "NOLOOP hides another client's change that shares a commit with the client's own",
    file: 'src/resp/tracking/change-report.ts',
    find: 'hasChangedLater() || ',
    replace: '',
    checks: [tests(tracking, 'D169')],
  },
];
