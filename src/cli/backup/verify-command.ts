/** Implements `quorate backup verify`. */
import { verifyAndMark } from '../../backup/scrub.js';
import { formatBytes, formatCount } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { openRepository, progressBarOptions, summarizeBackup } from './repository-commands.js';

export async function runVerify(path: string, name: string | undefined): Promise<void> {
  const repository = await openRepository(path);
  const manifest = await repository.read(name);
  const bar = process.stderr.isTTY
    ? startProgressBar(manifest.slots.length, progressBarOptions)
    : undefined;
  await verifyAndMark(repository, manifest, (slots) => bar?.update(slots)).finally(() =>
    bar?.stop(),
  );
  const { keys, bytes } = summarizeBackup(manifest);
  console.log(
    `backup ${manifest.id} is complete: ${formatCount(keys)} keys, ${formatBytes(bytes)}`,
  );
}
