/** Asks for restore points on the data directory of a release that has none. */
import { expect } from 'chai';
import { mkdirSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { withRecordedDirectory } from '../../release/recorded-directory.js';
import { releaseCommits } from '../../release/released-versions.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

describe('restore points below their cluster level', function () {
  this.timeout(300_000);

  it('are refused with exit code 2 and the remedy, before anything is written', () =>
    withRecordedDirectory(
      releaseCommits['0.4.0'],
      { wallMs: Date.now },
      async ({ cluster, directory }) => {
        const location = join(directory, 'points');
        mkdirSync(location);
        await new QuorateCommand(cluster.endpoints).expect(
          argv`backup run ${location} --point-every 10s`,
          2,
          /need cluster level 7, .*: run quorate cluster upgrade, or omit --point-every/,
        );
        expect(readdirSync(location)).to.eql([]);
      },
    ));
});
