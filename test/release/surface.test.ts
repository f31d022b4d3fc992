import { expect } from 'chai';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { withCluster } from '../processes/support/fixture.js';
import { useEverything } from './client-program.js';
import { recordsFolder } from './recorded-directory.js';
import { surfaceParts } from './surface.js';

/** These lines describe wrong results of the releases. */
const correctedLines = [
  // `kv load` stored this empty value over the real one.
  'json quorate kv scan --keys-only: .value',
  // The reply was empty, and redis-cli took it in place of its own help and hints.
  'redis command|docs',
];

describe('the public interface of earlier releases', function () {
  this.timeout(120_000);
  const folder = join(projectRoot, recordsFolder);
  const records = readdirSync(folder).filter((file) => file.endsWith('.surface.txt'));

  for (const [kinds, linesOf] of Object.entries(surfaceParts))
    it(`still has every ${kinds.replaceAll(' ', ', ')} of each release`, async () => {
      const today = new Set(await linesOf(projectRoot));
      for (const record of records) {
        const lines = readFileSync(join(folder, record), 'utf8').trimEnd().split('\n');
        const recorded = lines.filter((line) =>
          kinds.split(' ').includes(line.split(' ')[0] ?? ''),
        );
        expect(recorded).to.not.deep.equal([]);
        const missing = recorded.filter(
          (line) => !today.has(line) && !correctedLines.includes(line),
        );
        expect(missing, `programs and scripts rely on these lines of ${record}`).to.deep.equal([]);
      }
    });

  it('still supports a program written for 0.1.0', () =>
    withCluster({ nodes: 1 }, async ({ cluster }) => {
      const ofKeys = ['2', true, 5, true, '6', true, ['{t}a', '{t}b'], true];
      const twoFirst = [
        ['two', 2],
        ['one', 1],
      ];
      const ofCluster = [1, 1, true, 0, true, 1];
      const seen = [...ofKeys, undefined, twoFirst, ...ofCluster, [true, 'notApplied', true]];
      expect(await useEverything(cluster.endpoints)).to.deep.equal(seen);
    }));
});
