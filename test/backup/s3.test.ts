import { expect } from 'chai';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { S3Store } from '../../src/backup/stores/s3-store.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { BucketServer } from './support/bucket-server.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';

const keys = { AWS_ACCESS_KEY_ID: 'S3RVER', AWS_SECRET_ACCESS_KEY: 'S3RVER' };

describe('backups in an S3 bucket', function () {
  this.timeout(30_000);
  const server = new BucketServer();
  let service = '';
  before(async () => {
    service = await server.start();
  });
  after(() => {
    server.close();
  });
  const storeOf = (name: string): S3Store =>
    new S3Store(
      name,
      { ...keys, AWS_ENDPOINT_URL: service },
      {
        monotonicMs: () => performance.now(),
        pause: () => Promise.resolve(),
        warn: () => undefined,
      },
    );

  it('can be written, read, incrementally extended and pruned even though some requests fail', async () => {
    const repository = new BackupRepository(storeOf('s3://bucket/a/path/'));
    const slots = Array.from({ length: 8 }, (_, slot) => ({
      slot,
      chunks: [[createStringRecord(`key-${slot}`, Buffer.alloc(500, slot))]],
    }));
    // These sizes give each slot its own pack.
    const sizes = { packBytesMax: 1, blockBytes: 100 };
    await writeBackup(repository, createFakeCut(slots), { sizes });
    const next = await writeBackup(repository, createFakeCut(slots.slice(1)), {
      since: 'latest',
      sizes,
    });
    expect(next.copied).to.deep.equal([]);
    await verifyBackup(repository, await repository.read());
    const { backups, packs } = await pruneBackups(repository, 1);
    expect([backups.length, packs]).to.deep.equal([1, 1]);
    await verifyBackup(repository, await repository.read());
    const { sha256 = '' } = next.manifest.packs[0] ?? {};
    const end = { from: 1_000_000, length: 10 };
    expect((await repository.store.read(`data/${sha256}`, end))?.byteLength).to.equal(0);
    await repository.store.remove(`data/${sha256}`);
    const failure: unknown = await verifyBackup(repository, next.manifest).catch((e: unknown) => e);
    expect(String(failure)).to.match(/is missing or incomplete/);
  });

  it('require an existing bucket and a whole access key', async () => {
    expect(() => new S3Store('s3://', keys)).to.throw(/must be s3:\/\/BUCKET or/);
    expect(() => new S3Store('s3://bucket', { AWS_ACCESS_KEY_ID: 'id' })).to.throw(
      /set both AWS_ACCESS_KEY_ID and/,
    );
    const reason: unknown = await storeOf('s3://other')
      .list('data')
      .catch((error: unknown) => error);
    expect(String(reason)).to.match(/s3:\/\/other: .* NoSuchBucket: .* create the bucket/);
  });
});
