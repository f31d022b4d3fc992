/** Adds shortcuts for the tests of retention to the model of a cluster with restore points. */
import { expect } from 'chai';
import type { Manifest } from '../../../src/backup/format/manifest.js';
import { materializePoint } from '../../../src/backup/points/materialize.js';
import { pointPackPath } from '../../../src/backup/format/point-file.js';
import { withScratch } from '../../../src/backup/points/scratch.js';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import { ManualClock } from '../../support/manual-clock.js';
import { PointModel, readContent } from '../points/point-model.js';
import { MemoryStore } from '../support/memory-store.js';

export class PointSite extends PointModel {
  readonly store: MemoryStore;
  readonly clock: ManualClock;

  constructor(store = new MemoryStore(), clock = new ManualClock()) {
    super(store, clock);
    this.store = store;
    this.clock = clock;
  }

  /** Each round takes a backup and two further points, so the backups have the points 1, 4, 7 and so on. */
  async runRounds(rounds: number): Promise<readonly Manifest[]> {
    const backups: Manifest[] = [];
    for (let round = 0; round < rounds; round++) {
      backups.push(await this.change().backup());
      await this.change().point();
      await this.change().point();
    }
    return backups;
  }

  change(): this {
    return this.put(`key${this.contents.size % 5}`, String(this.contents.size));
  }

  /** Writes a pack as an attempt at this point leaves it when it is killed, and returns its path. */
  leavePack(number: number, suffix = ''): string {
    const path = pointPackPath(number, 'f'.repeat(64)) + suffix;
    this.store.files.set(path, Buffer.alloc(100));
    return path;
  }

  async findPack(number: number): Promise<string> {
    return pointPackPath(number, (await this.log.read(number)).packs[0]?.sha256 ?? '');
  }

  listLogFiles(): readonly string[] {
    return [...this.store.files.keys()].filter((path) => path.startsWith('log/')).sort();
  }

  async listNumbers(): Promise<readonly number[]> {
    return (await this.log.list()).numbers;
  }

  /** Returns the points that count as restorable, after comparing the content of each with the model. */
  async restoreAll(): Promise<readonly number[]> {
    const { repository } = this;
    const restored: number[] = [];
    for (const { number, base } of await surveyPoints(repository)) {
      if (base === undefined) continue;
      const manifest = await repository.read(base.name);
      const content = await withScratch(async (scratch) =>
        readContent(await materializePoint(repository, manifest, number, scratch)),
      );
      expect(content, `point ${number}`).to.deep.equal(this.contents.get(number));
      restored.push(number);
    }
    return restored;
  }
}
