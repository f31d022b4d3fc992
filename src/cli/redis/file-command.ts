/** Implements `quorate redis import FILE`. */
import { open } from 'node:fs/promises';
import { formatDuration } from '../../overview/format.js';
import { UsageError } from '../output.js';
import { withImportSession, type ImportRequest } from './import-session.js';
import { KeySelection } from './key-selection.js';
import { reportImport } from './report.js';
import { SnapshotImport } from './snapshot-import.js';
import { RedisStore } from './store.js';

const appendOnlyBaseProblem =
  'is the base of an append-only file, and lacks all writes since its last rewrite: ' +
  'run BGSAVE and import that file, or accept the loss with --partial';

export async function runFileImport(request: ImportRequest<{ path: string }>): Promise<void> {
  const handle = await open(request.source.path);
  const file = { name: request.source.path, descriptor: handle.fd };
  await withImportSession('the same command continues it', async ({ openTarget }) => {
    const to = await openTarget(request.targets);
    const selection = await KeySelection.create(request, to);
    const run = new SnapshotImport(new RedisStore(to), selection, request);
    await run.check(file);
    console.error(describeAge(file.name, run.getProperty(file, 'ctime'), await handle.stat()));
    if (run.getProperty(file, 'aof-base') === '1') {
      // The base is a valid snapshot, but of the last rewrite, which may be days old.
      if (request.isPartial !== true) throw new UsageError(`${file.name} ${appendOnlyBaseProblem}`);
      run.noteOmission('the writes after this base of an append-only file');
    }
    await run.prepareTarget();
    await run.copy(file);
    const { stats: lastPass, skipped, sparedDatabases } = run;
    const doubts = { sparedDatabases, hasAbandonedCommands: to.hasAbandonedCommands };
    reportImport(file.name, { lastPass, skipped, isFromSnapshot: true, ...doubts }, request);
  }).finally(() => handle.close());
}

/** Tells the user how old the data is. `ctime` is the file's own record of when it was saved, in Unix seconds. */
function describeAge(name: string, ctime: string | undefined, { mtime }: { mtime: Date }): string {
  const saved = new Date(Number(ctime) * 1000);
  const [verb, time] = saved.getTime() > 0 ? ['saved', saved] : ['last modified', mtime];
  const age = formatDuration(Date.now() - time.getTime());
  return `${name} was ${verb} ${age} ago, at ${time.toISOString().slice(0, 19)}Z`;
}
