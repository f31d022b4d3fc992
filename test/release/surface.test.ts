import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { defaultServerEntryPoint } from '../../src/testing/local-cluster.js';
import { recordsFolder } from './recorded-directory.js';
import { loadPreviousRelease, previousVersion, releaseCommits } from './released-versions.js';
import { clusterLines, surfaceParts } from './surface.js';

/**
 * These lines of the previous release are gone on purpose, and the changelog names an upgrade step for
 * each. One more break has no line: a request gets a large reply only for `reply_bytes_max`, and no
 * longer for a `map_version`.
 */
const intendedBreaks = [
  // The option only repeated `--http2 node`.
  'option --unary-door "grpc"',
  'option QUORATE_UNARY_DOOR "grpc"',
  'option unaryDoor = "grpc"',
  // These files were copies of those in proto/quorate/v1/.
  ...['admin', 'backup', 'errors', 'kv', 'peer', 'topology'].map(
    (name) => `file proto/${name}.proto`,
  ),
  // The reply was empty, and redis-cli took it in place of its own help and hints.
  'redis command|docs',
];

const recordFile = `${releaseCommits[previousVersion]}.surface.txt`;
const recordedLines = readFileSync(join(projectRoot, recordsFolder, recordFile), 'utf8')
  .trimEnd()
  .split('\n');

/** Expects that of the recorded lines that begin with one of `kinds`, exactly the intended ones are missing. */
function expectRecordedLines(kinds: string, lines: readonly string[]): void {
  const isOfKinds = (line: string): boolean => kinds.split(' ').includes(line.split(' ')[0] ?? '');
  const today = new Set(lines);
  const recorded = recordedLines.filter(isOfKinds);
  expect(recorded).to.not.deep.equal([]);
  const missing = recorded.filter((line) => !today.has(line));
  expect(
    missing,
    `programs rely on these lines of ${recordFile}: ${missing.join('; ')}`,
  ).to.deep.equal(intendedBreaks.filter(isOfKinds).sort());
}

describe(`the public interface of ${previousVersion}`, function () {
  this.timeout(120_000);

  for (const [kinds, linesOf] of Object.entries(surfaceParts))
    it(`still has every ${kinds.replaceAll(' ', ', ')}`, async () => {
      expectRecordedLines(kinds, await linesOf(projectRoot));
    });

  // upgrade.test.ts runs the release's client library.
  it("gives the release's CLI the same exit codes and JSON keys with today's servers", async function () {
    const { cli } = await loadPreviousRelease(this);
    expectRecordedLines('exit json', await clusterLines(cli, defaultServerEntryPoint));
  });
});
