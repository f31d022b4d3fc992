/** Implements `quorate backup verify`. */
import { describeCopiedDamage, type Manifest } from '../../backup/format/manifest.js';
import type { BackupRepository } from '../../backup/format/repository.js';
import { verifyPoints, type VerifiedPoints } from '../../backup/retention/verify-points.js';
import { verifyAndMark } from '../../backup/retention/scrub.js';
import { verifyBackup } from '../../backup/format/verify.js';
import type { ClientFlags } from '../options.js';
import { formatBytes, formatCount, printJson, Unhealthy } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { withChosenState, type StateFlags } from './choose-state.js';
import { prepareWriting } from './location-owner.js';
import { openRepository, progressBarOptions, summarizeBackup } from './repository-commands.js';

export type VerifyFlags = StateFlags & Pick<ClientFlags, 'output'>;

const noPoints: VerifiedPoints = { intact: 0, matched: 0, problems: [] };

export async function runVerify(
  path: string,
  name: string | undefined,
  { at, point, output }: VerifyFlags,
): Promise<void> {
  // A verification writes a marker if it finds damage.
  const repository = prepareWriting(await openRepository(path));
  if ((at ?? point) !== undefined)
    return withChosenState(repository, { name, at, point }, async (state) => {
      // A point's manifest exists only in memory, so a marker for it would never be read or cleared.
      const verify = state.point === undefined ? verifyAndMark : verifyBackup;
      await verifyWithProgress(verify, state.repository, state.manifest);
      printResult(state, noPoints, output);
    });
  const manifest = await repository.read(name);
  await verifyWithProgress(verifyAndMark, repository, manifest);
  const points = await verifyPoints(repository, manifest, name === undefined ? 'all' : 'backup');
  const damage = describeCopiedDamage(manifest);
  const problems = [...points.problems];
  if (damage !== undefined) problems.push(`backup ${manifest.id} is damaged, because ${damage}`);
  printResult({ manifest }, { ...points, problems }, output);
  if (problems.length > 0) throw new Unhealthy(problems.join('\n'));
}

async function verifyWithProgress(
  verify: typeof verifyBackup,
  repository: BackupRepository,
  manifest: Manifest,
): Promise<void> {
  const bar = process.stderr.isTTY
    ? startProgressBar(manifest.slots.length, progressBarOptions)
    : undefined;
  await verify(repository, manifest, (slots) => bar?.update(slots)).finally(() => bar?.stop());
}

function printResult(
  { manifest, point }: { readonly manifest: Manifest; readonly point?: number },
  { intact, matched, problems }: VerifiedPoints,
  output: VerifyFlags['output'],
): void {
  const { backup, keys, bytes } = summarizeBackup(manifest);
  if (output === 'json') {
    printJson({
      backup,
      point,
      keys,
      bytes,
      intactPoints: intact,
      matchedPoints: matched,
      problems,
    });
    return;
  }
  const subject = point === undefined ? `backup ${backup}` : `point ${point}`;
  console.log(`${subject} is complete: ${formatCount(keys)} keys, ${formatBytes(bytes)}`);
  const comparison = matched > 0 ? `, and ${formatCount(matched)} of them match this backup` : '';
  if (intact > 0)
    console.log(`${formatCount(intact)} restore points have intact files${comparison}`);
}
