/** Mutants of the import from Redis. Their checks need redis-server. */
import { tests, type Mutant } from './mutant.js';

const roundTests = 'cli/redis-follower';
const followTests = 'processes/redis/import/follow';
const fileTests = 'processes/redis/import/rdb-files';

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
    file: 'src/cli/redis/follow/server-mirror.ts',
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
    name: 'import-keeps-inexact-stream',
    breaks: 'A following import ends with a stream that a replayed trim has left different (D829)',
    file: 'src/cli/redis/follow/replicated-server.ts',
    find: 'await this.mirror.copyInexactKeys();',
    replace: '',
    checks: [tests(followTests, 'D829')],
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
  {
    name: 'import-accepts-aof-base',
    breaks: 'An import succeeds with only the base of an append-only file (D611)',
    file: 'src/cli/redis/file-command.ts',
    find: "run.getProperty(file, 'aof-base') === '1'",
    replace: 'false',
    checks: [tests(fileTests, 'D611')],
  },
  {
    name: 'import-repeats-write-early',
    breaks: 'An import repeats a write whose first attempt may still take effect (D612)',
    file: 'src/cli/redis/client-pool.ts',
    find: 'await sleep(options.replyWaitMs,',
    replace: 'await sleep(0,',
    checks: [tests('cli/redis-client-pool', 'D612')],
  },
  {
    name: 'import-overlooks-extra-field',
    breaks: 'A comparison overlooks an extra field in a hash whose fields expire (D613)',
    file: 'src/cli/redis/store.ts',
    find: 'found.countAt(nowMs) <= countExpected(nowMs)',
    replace: 'true',
    checks: [tests('cli/redis-expiry', 'D613')],
  },
  {
    name: 'import-drops-refused-batch',
    breaks: 'An import counts the keys of a refused batch as copied (D614)',
    file: 'src/cli/redis/snapshot-import.ts',
    find: 'if (error instanceof KeyRejected) return false;',
    replace: 'if (error instanceof KeyRejected) return true;',
    checks: [tests(fileTests, 'D614')],
  },
];
