/** Mutants of a watch's permission checks, its detection of partitions, and its catching up. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('watch/watch-service')];

export const watchServiceMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'listing-skips-replay',
    breaks: 'A resumed listing loses the changes of the keys that it has sent (D210)',
    file: 'src/watch/resumable-listing.ts',
    find: 'this.send(listed, position);',
    replace: 'this.send(listed.slice(0, 0), position);',
    checks: [tests('watch/resumable-listing', 'D210')],
  },
  {
    name: 'watch-sends-without-permission',
    breaks: 'A watch sends events after its permission was revoked (D150)',
    file: 'src/watch/watcher.ts',
    find: 'if (this.ended || !this.checkAccess()) return;',
    replace: 'if (this.ended) return;',
    checks,
  },
  {
    name: 'watch-never-confirms',
    breaks: 'A watch on a replica that is cut off stays silent (D151)',
    file: 'src/watch/shard-feed.ts',
    find: 'confirmedAtMs >= confirmIntervalMs;',
    replace: 'confirmedAtMs >= confirmIntervalMs * 1000;',
    checks,
  },
  {
    name: 'gap-search-delays-others',
    breaks: 'New watchers wait while all replicas are asked for an outdated position (W4)',
    file: 'src/watch/catch-up-reads.ts',
    find: 'reader.read(query, queue.effort, first.diskNode)',
    replace: 'reader.read(query)',
    checks: [tests('watch/isolation')],
  },
];
