/**
 * Records a backup location in which release 0.4.0 has kept mostly garbage: `node
 * dist/scripts/record-backup-location.js`. test/release/backup-location.test.ts continues it.
 */
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { DirectoryStore } from '../src/backup/stores/store.js';
import { BackedUpQueue, recordedRounds, type BackupCode } from '../test/release/backed-up-queue.js';
import { formatArchiveName } from '../test/release/recorded-clusters.js';
import { buildServer, recordArchive } from './record-archive.js';

const server = pathToFileURL(buildServer('0.4.0'));
const modules = ['prune', 'repository', 'write-backup'].map(
  (name): Promise<unknown> => import(new URL(`backup/${name}.js`, server).href),
);
const released = Object.assign({}, ...(await Promise.all(modules))) as BackupCode;
await recordArchive(formatArchiveName('0.4.0', 'backup-location'), (directory) => {
  const store = new DirectoryStore(join(directory, 'backup'));
  return new BackedUpQueue().backUpRounds(released, store, recordedRounds);
});
