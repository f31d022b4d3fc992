/** Implements `quorate redis import FILE`. */
import { open } from 'node:fs/promises';
import { withImportSession, type ImportRequest } from './import-session.js';
import { KeySelection } from './key-selection.js';
import { reportImport } from './report.js';
import { SnapshotImport } from './snapshot-import.js';
import { RedisStore } from './store.js';

export async function runFileImport(request: ImportRequest<{ path: string }>): Promise<void> {
  const handle = await open(request.source.path);
  const file = { name: request.source.path, descriptor: handle.fd };
  await withImportSession('the same command continues it', async ({ openTarget }) => {
    const to = await openTarget(request.targets);
    const selection = await KeySelection.create(request, to);
    const run = new SnapshotImport(new RedisStore(to), selection, request);
    await run.check(file);
    await run.prepareTarget();
    await run.copy(file);
    for (const warning of run.warnings) console.error(warning);
    const { stats: lastPass, skipped } = run;
    reportImport(file.name, { lastPass, skipped, isFromSnapshot: true }, request);
  }).finally(() => handle.close());
}
