/** Checks that no command returns a state that never existed, after damage or with a wrong clock. */
import { expect } from 'chai';
import { cpSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { pointPackPath, pointPath } from '../../../src/backup/format/point-file.js';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { itAtFullSize } from '../../support/cases.js';
import { LedgerWorkload } from '../support/ledger-workload.js';
import { parseDump, readAllPoints, readPoint, type Contents } from '../support/point-contents.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';

const hourMs = 3_600_000;

describe('restore points with damaged files or wrong times', function () {
  this.timeout(900_000);
  let sites: RecoverySites;
  let primary: Site;
  let ledger: LedgerWorkload;
  let original: string;

  async function cat(flags: readonly string[], shown: RegExp): Promise<Contents> {
    const args = argv`backup cat ${sites.location} ${flags}`;
    return parseDump((await primary.quorate.expect(args, 0, shown)).out);
  }

  before(async () => {
    sites = new RecoverySites();
    original = sites.location;
    primary = await sites.startPrimary({ nodes: 1, shards: 2 });
    ledger = new LedgerWorkload(primary.client);
    const backupRun = await sites.takePoints(primary);
    await ledger.runDuring(async () => {
      for (let n = 0; n < 3; n++) {
        await ledger.waitForNumbers(1);
        await sites.waitForFreshPoint(backupRun);
      }
    });
    await backupRun.stop();
  });

  beforeEach(() => {
    sites.location = join(sites.directory, 'copy');
    rmSync(sites.location, { recursive: true, force: true });
    cpSync(original, sites.location, { recursive: true });
  });

  after(() => sites.stop());

  const faults = {
    'a damaged pack': (number: number, sha256: string) => {
      const path = join(sites.location, pointPackPath(number, sha256));
      const bytes = readFileSync(path);
      bytes.writeUInt8(bytes.readUInt8(bytes.length >> 1) ^ 1, bytes.length >> 1);
      writeFileSync(path, bytes);
    },
    'a missing point': (number: number) => rmSync(join(sites.location, pointPath(number))),
  };
  for (const [fault, inject] of Object.entries(faults))
    (fault === 'a damaged pack' ? it : itAtFullSize)(
      `stop at ${fault}, name the last intact point, and resume with a new backup`,
      async () => {
        const { quorate } = primary;
        const { location } = sites;
        const log = new PointLog(sites.openStore());
        const points = await Promise.all((await log.list()).numbers.map((n) => log.read(n)));
        const { number = 0, packs: [pack] = [] } =
          points.slice(2, -1).find(({ packs }) => packs.length > 0) ?? {};
        const intact = await readPoint(sites.openStore(), number - 1);
        inject(number, pack?.sha256 ?? '');

        const advice = new RegExp(`last intact point (before it )?is ${number - 1}\\b`);
        const target = await sites.startEmptyNodes(fault.replaceAll(' ', '-'), { nodes: 1 });
        for (const command of [
          argv`backup cat ${location}`,
          argv`backup cat ${location} --point ${number}`,
          argv`backup cat ${location} --at ${new Date().toISOString()}`,
          argv`redis export ${join(sites.directory, 'dump.rdb')} --from ${location}`,
          argv`backup restore ${location} --replicas 1`,
        ])
          expect((await target.quorate.expect(command, 3, advice)).out).to.equal('');
        expect((await target.client.topology()).version).to.equal(0);
        await quorate.expect(argv`backup verify ${location}`, 3, advice);
        await quorate.expect(argv`backup list ${location} --points`, 3, /damaged/);
        expect(await cat(argv`--point ${number - 1}`, /using point/)).to.eql(intact);

        const backupRun = await sites.takePoints(primary);
        const newest = await sites.waitForFreshPoint(backupRun);
        await backupRun.stop();
        expect(ledger.expectConsistent(await readPoint(sites.openStore(), newest))).to.equal(
          ledger.lastNumber,
        );
        await quorate.expect(argv`backup cat ${location} --point ${number + 1}`, 3, advice);
      },
    );

  itAtFullSize(
    'stay consistent and in order while the clock of the command steps both ways',
    async () => {
      const [offsetFile, clockFile] = [
        join(sites.directory, 'offset'),
        join(sites.directory, 'clock.mjs'),
      ];
      const setOffset = (offsetMs: number): void => {
        writeFileSync(`${offsetFile}.new`, String(offsetMs));
        renameSync(`${offsetFile}.new`, offsetFile);
      };
      setOffset(0);
      writeFileSync(
        clockFile,
        `import { readFileSync } from 'node:fs';
      const now = Date.now;
      Date.now = () => now() + Number(readFileSync(${JSON.stringify(offsetFile)}, 'utf8'));`,
      );
      const backupRun = sites.run(
        primary,
        argv`backup run ${sites.location} --point-every 1s --every 3s --keep 1000`,
        {
          NODE_OPTIONS: `--import=${pathToFileURL(clockFile).href}`,
        },
      );
      const countBackups = (): number => backupRun.output.split('is complete').length;
      await ledger.runDuring(async () => {
        for (const hours of [0, 5, -5, 0]) {
          setOffset(hours * hourMs);
          const goal = countBackups() + 2;
          await backupRun.waitFor('two more backups are complete', () => countBackups() >= goal);
          await sites.waitForFreshPoint(backupRun);
        }
      });
      await sites.waitForFreshPoint(backupRun);
      await backupRun.stop();

      const states = [];
      for await (const state of readAllPoints(sites.openStore())) states.push(state);
      const highest = states.map(({ contents }) => ledger.expectConsistent(contents));
      expect(highest).to.eql(highest.toSorted((a, b) => a - b));
      expect(ledger.expectConsistent(await cat([], /using point/))).to.equal(ledger.lastNumber);
      for (const hours of [-4, 0, 4, 6]) {
        const atMs = Date.now() + hours * hourMs;
        const chosen = await cat(argv`--at ${new Date(atMs).toISOString()}`, /using/);
        const earlier = states.filter(({ header }) => header.cutEndMs <= atMs);
        expect(
          earlier.map(({ contents }) => contents),
          `${hours} h`,
        ).to.deep.include(chosen);
      }
      await primary.quorate.expect(argv`backup verify ${sites.location}`, 0, /points/);
    },
  );
});
