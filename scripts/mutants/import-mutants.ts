/** Mutants of the import from Redis. Their checks need redis-server. */
import { tests, type Mutant } from './mutant.js';

const [roundTests, followTests] = ['cli/redis-follower', 'processes/redis/import/follow'];

export const importMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'import-ignores-checksum',
    breaks: 'An import copies a file whose checksum is wrong (D460)',
    file: 'src/rdb/file-reader.ts',
    find: 'stored.some(Boolean)',
    replace: 'false',
    checks: [tests('rdb/file-reader', 'bad input')],
  },
  {
    name: 'import-replays-copied-command',
    breaks: 'A following import replays a command that its copy already reflects (D461)',
    file: 'src/cli/redis/follow/follower.ts',
    find: 'change.offset <= large.offset',
    replace: 'change.offset < large.offset',
    checks: [tests(roundTests, 'D461')],
  },
  {
    name: 'import-trusts-repeated-replay',
    breaks: 'A following import keeps a value on which commands were replayed twice (D462)',
    file: 'src/cli/redis/follow/apply-update.ts',
    find: 'count !== ++stepCount',
    replace: 'false',
    checks: [tests(roundTests, 'D462')],
  },
  {
    name: 'import-follows-across-failover',
    breaks: 'A following import continues under a new replication id (D463)',
    file: 'src/cli/redis/follow/replica-link.ts',
    find: 'id !== this.replicationId',
    replace: 'false',
    checks: [tests(followTests, 'D463')],
  },
  {
    name: 'import-finishes-under-writes',
    breaks: 'A following import succeeds while a client still writes to the source (D464)',
    file: 'src/cli/redis/follow/follow-command.ts',
    find: 'if (write === undefined) return;',
    replace: 'return;',
    checks: [tests(followTests, 'equal to redis-7')],
  },
];
