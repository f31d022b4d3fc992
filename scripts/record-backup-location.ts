/**
 * Records a backup location in which release 0.4.0 has kept mostly garbage: `node
 * dist/scripts/record-backup-location.js`. test/release/backup-location.test.ts continues it.
 */
import { join } from 'node:path';
import { DirectoryStore } from '../src/backup/stores/store.js';
import {
  BackedUpQueue,
  importBackupCode,
  recordedRounds,
} from '../test/release/backed-up-queue.js';
import { formatArchiveName } from '../test/release/recorded-clusters.js';
import { buildServer, recordArchive } from './record-archive.js';

const released = await importBackupCode(buildServer('0.4.0'));
await recordArchive(formatArchiveName('0.4.0', 'backup-location'), (directory) => {
  const store = new DirectoryStore(join(directory, 'backup'));
  return new BackedUpQueue().backUpRounds(released, store, recordedRounds);
});
