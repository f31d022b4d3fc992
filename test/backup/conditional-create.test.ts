import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import { S3Store } from '../../src/backup/stores/s3-store.js';
import { DirectoryStore, type BackupStore } from '../../src/backup/stores/store.js';
import { BucketServer, formatErrorXml, type Fault } from './support/bucket-server.js';

const [mine, theirs] = [Buffer.from('mine'), Buffer.from('theirs')];

async function expectOneWinner(store: BackupStore): Promise<void> {
  // All calls find the file absent before any of them writes it.
  const contents = ['a', 'b', 'c'];
  const read = mock.method(store, 'read');
  for (const content of contents) {
    read.mock.mockImplementationOnce(() => Promise.resolve(undefined));
    expect(await store.create('file', Buffer.from(content))).to.equal(content === 'a');
  }
  expect([...(await store.list(''))]).to.deep.equal([['file', 1]]);
}

async function expectFirstFileStays(store: BackupStore, path: string): Promise<void> {
  expect(await store.create(path, theirs)).to.equal(true);
  expect(await store.create(path, mine)).to.equal(false);
  expect(await store.read(path)).to.deep.equal(theirs);
}

describe('D710: creating a file in a directory', () => {
  let store: DirectoryStore;
  const failLink = (code: string): void => {
    mock.method(fs.promises, 'link', () =>
      Promise.reject(Object.assign(new Error(code), { code })),
    );
    syncBuiltinESMExports();
  };
  beforeEach(() => {
    store = new DirectoryStore(fs.mkdtempSync(join(tmpdir(), 'quorate-create-')));
  });
  afterEach(() => {
    mock.restoreAll();
    syncBuiltinESMExports();
    fs.rmSync(store.name, { recursive: true });
  });

  it('succeeds for one of several overlapping calls', () => expectOneWinner(store));

  it('works without hard links', async () => {
    failLink('EPERM');
    await expectOneWinner(store);
  });

  it('reports a disk error, and leaves no file', async () => {
    failLink('EIO');
    await rejects(store.create('file', mine), /EIO/);
    expect((await store.list('')).size).to.equal(0);
  });
});

describe('D710: creating a file in a bucket', () => {
  const server = new BucketServer();
  let [service, warnings]: [string, string[]] = ['', []];
  let store: S3Store;
  const failFirstPut = (fail: () => Fault): void => {
    let puts = 0;
    server.fault = ({ method }) => (method === 'PUT' && ++puts === 1 ? fail() : undefined);
  };
  before(async () => {
    service = await server.start();
    server.brokenReplyShare = 0;
  });
  beforeEach(() => {
    warnings = [];
    server.objects.clear();
    server.fault = () => undefined;
    store = new S3Store(
      's3://bucket',
      { AWS_ACCESS_KEY_ID: 'id', AWS_SECRET_ACCESS_KEY: 'secret', AWS_ENDPOINT_URL: service },
      { monotonicMs: () => 0, pause: () => Promise.resolve(), warn: (line) => warnings.push(line) },
    );
  });
  after(() => {
    server.close();
  });

  it('succeeds for one of several overlapping calls', () => expectOneWinner(store));

  it('recognizes its own write after a lost reply', async () => {
    for (const [path, stored] of Object.entries({ mine, theirs })) {
      failFirstPut(() => {
        server.objects.set(path, stored);
        return 'reset';
      });
      expect(await store.create(path, mine)).to.equal(stored === mine);
    }
  });

  it('retries after a conflict with a concurrent request', async () => {
    failFirstPut(() => ({ status: 409, body: formatErrorXml('ConditionalRequestConflict') }));
    await expectOneWinner(store);
  });

  it('keeps an existing file if the service ignores the condition', async () => {
    server.fault = ({ headers }) => {
      delete headers['if-none-match'];
      return undefined;
    };
    await expectFirstFileStays(store, 'file');
  });

  it('warns once, and keeps an existing file, if the service rejects the condition', async () => {
    const refusal = { status: 501, body: formatErrorXml('NotImplemented') };
    server.fault = ({ headers }) => (headers['if-none-match'] === '*' ? refusal : undefined);
    for (const path of ['first', 'second']) await expectFirstFileStays(store, path);
    expect(warnings).to.have.length(1);
    expect(warnings[0]).to.include('does not support conditional writes');
  });

  it('keeps the condition after an error that has another cause', async () => {
    failFirstPut(() => ({ status: 400, body: formatErrorXml('KMS.ThrottlingException') }));
    await rejects(store.create('file', mine), /KMS/);
    await expectOneWinner(store);
  });

  it('fails if the service acknowledges the file without storing it', async () => {
    failFirstPut(() => ({ status: 200, body: '', headers: { etag: '"1"' } }));
    await rejects(store.create('file', mine), /does not return the new file/);
  });
});
