import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { IncomingMessage } from 'node:http';
import { readLeaseState } from '../../src/backup/writing/attempt.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { createNetworkFailure } from '../../src/backup/stores/s3-replies.js';
import { parseS3Settings } from '../../src/backup/stores/s3-settings.js';
import { signRequest } from '../../src/backup/stores/s3-signature.js';
import { S3Store } from '../../src/backup/stores/s3-store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { UsageError } from '../../src/runtime/command-errors.js';
import { BucketServer, formatErrorXml, type Fault } from './support/bucket-server.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';

const keys = { AWS_ACCESS_KEY_ID: 'id', AWS_SECRET_ACCESS_KEY: 'secret' };
const cut = createFakeCut([{ slot: 15_495, chunks: [[createStringRecord('a', '1')]] }]);
const page = (content: string): string => `<ListBucketResult>${content}</ListBucketResult>`;
const lastPage = '<IsTruncated>false</IsTruncated>';

describe('the S3 client', () => {
  const server = new BucketServer();
  let [service, nowMs] = ['', 0];
  let warnings: string[] = [];
  const open = (name = 's3://bucket', environment = {}): S3Store =>
    new S3Store(
      name,
      { ...keys, AWS_ENDPOINT_URL: service, ...environment },
      {
        monotonicMs: () => nowMs,
        pause: (ms) => {
          nowMs += ms;
          return Promise.resolve();
        },
        warn: (line) => warnings.push(line),
      },
    );
  before(async () => {
    service = await server.start();
  });
  beforeEach(() => {
    [nowMs, warnings] = [0, []];
    server.objects.clear();
    server.fault = () => undefined;
    server.brokenReplyShare = 0;
  });
  after(() => {
    server.close();
  });

  it("D563: judges a heartbeat by the service's clock if the writer's clock is wrong", async () => {
    const repository = new BackupRepository(open());
    const readState = (headers: Record<string, string>): Promise<string> => {
      server.fault = () => ({ status: 200, body: '2001-01-01T00:00:00.000Z', headers });
      return readLeaseState(repository, 'name');
    };
    const written = { 'last-modified': 'Sun, 01 Mar 2020 12:00:00 GMT' };
    expect(await readState({ ...written, date: 'Sun, 01 Mar 2020 12:09:59 GMT' })).to.equal('held');
    expect(await readState({ ...written, date: 'Sun, 01 Mar 2020 12:10:00 GMT' })).to.equal(
      'expired',
    );
    expect(await readState({})).to.equal('expired');
  });

  it('signs the example request from the S3 documentation correctly', async () => {
    const url = new URL('https://examplebucket.s3.amazonaws.com/test.txt');
    const headers = await signRequest(
      { method: 'GET', url, headers: { range: 'bytes=0-9' }, body: undefined },
      {
        accessKeyId: 'AKIAIOSFODNN7EXAMPLE',
        secretAccessKey: 'wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY',
        sessionToken: undefined,
        region: 'us-east-1',
      },
      Date.parse('2013-05-24T00:00:00Z'),
    );
    expect(headers.get('authorization')).to.match(
      /Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41$/,
    );
  });

  it('signs the session token in every request, even for paths with special characters', async () => {
    const requests: IncomingMessage[] = [];
    server.fault = (request) => {
      requests.push(request);
      return undefined;
    };
    const environment = { AWS_SESSION_TOKEN: 'token', AWS_DEFAULT_REGION: 'eu-west-1' };
    const repository = new BackupRepository(open('s3://bucket/R&D (ä+b)', environment));
    const { manifest } = await writeBackup(repository, cut);
    expect(await repository.listCompleteBackups()).to.deep.equal([manifest.id]);
    expect(requests.map(({ method }) => method)).to.include.members(['GET', 'PUT', 'DELETE']);
    for (const { headers } of requests) {
      expect(headers['x-amz-security-token']).to.equal('token');
      expect(headers.authorization).to.match(/\/eu-west-1\/s3\/.*;x-amz-security-token,/);
    }
  });

  it('prefers the more specific environment variable, and treats an empty one as unset', () => {
    const url = (environment: object): string =>
      parseS3Settings('s3://bucket', { AWS_ENDPOINT_URL: service, ...environment }).bucketUrl;
    expect(url({ AWS_ENDPOINT_URL_S3: 'http://127.0.0.1:1/' })).to.equal(
      'http://127.0.0.1:1/bucket',
    );
    expect(url({ AWS_ENDPOINT_URL_S3: '' })).to.equal(`${service}/bucket`);
    expect(url({ AWS_ENDPOINT_URL: '', AWS_REGION: 'a', AWS_DEFAULT_REGION: 'b' })).to.equal(
      'https://s3.a.amazonaws.com/bucket',
    );
    expect(() => url({ AWS_ENDPOINT_URL: 'http://' })).to.throw(/not a valid S3 endpoint/);
    for (const endpoint of ['ftp://key:secret@host', 'key:secret@127.0.0.1'])
      expect(() => url({ AWS_ENDPOINT_URL: endpoint, QUORATE_S3_ADDRESSING: 'virtual' })).to.throw(
        /'(ftp:\/\/)?\*\*\*@/,
      );
    expect(() => open('s3://bucket/a/../b')).to.throw(/must be s3:/);
  });

  it('accepts an underscore in the name of a bucket, and knows the domain of the regions in China', () => {
    expect(parseS3Settings('s3://my_bucket/p', { AWS_REGION: 'cn-north-1' }).bucketUrl).to.equal(
      'https://s3.cn-north-1.amazonaws.com.cn/my_bucket',
    );
    expect(() => parseS3Settings('s3://my bucket', {})).to.throw(/BUCKET has only lower-case/);
  });

  it('rejects malformed settings before it sends anything', () => {
    for (const [environment, message] of [
      [{ QUORATE_S3_ADDRESSING: 'dns' }, /must be one of path, virtual/],
      [{ QUORATE_S3_ADDRESSING: 'virtual' }, /needs an endpoint with a host name/],
      [{ QUORATE_S3_SSE: 'kms' }, /must be one of AES256, aws:kms/],
      [
        { QUORATE_S3_SSE: 'AES256', QUORATE_S3_SSE_KMS_KEY_ID: 'k' },
        /needs QUORATE_S3_SSE=aws:kms/,
      ],
    ] as const)
      expect(() => open('s3://bucket', environment)).to.throw(UsageError, message);
  });

  it('rejects an unusable HTTPS_PROXY only for an endpoint with HTTPS', async () => {
    const plain = { HTTPS_PROXY: 'socks5://ann:secret@localhost' };
    expect((await open('s3://bucket', plain).list('')).size).to.equal(0);
    const secure = { ...plain, AWS_ENDPOINT_URL: service.replace('http:', 'https:') };
    const failure: unknown = await open('s3://bucket', secure)
      .list('')
      .catch((error: unknown) => error);
    expect(failure).to.be.instanceOf(UsageError);
    expect(String(failure)).to.match(/HTTPS_PROXY must be(?!.*secret)/);
  });

  it('requests server-side encryption in every upload, and in no other request', async () => {
    const seen = new Set<string>();
    const name = 'x-amz-server-side-encryption';
    server.fault = ({ method, headers }) => {
      const isSigned = headers.authorization?.includes(name);
      seen.add([method, headers[name], headers[`${name}-aws-kms-key-id`], isSigned].join());
      return undefined;
    };
    const environment = { QUORATE_S3_SSE: 'aws:kms', QUORATE_S3_SSE_KMS_KEY_ID: 'alias/a' };
    await writeBackup(new BackupRepository(open('s3://bucket', environment)), cut);
    expect([...seen]).to.have.members([
      'PUT,aws:kms,alias/a,true',
      'GET,,,false',
      'DELETE,,,false',
    ]);
  });

  /** Requests the bytes 2 to 4 of an object, and answers with the given reply. */
  async function readRange(status: number, range: string, body: string): Promise<string> {
    server.fault = () => ({
      status,
      body,
      headers: range === '' ? {} : { 'content-range': range },
    });
    return String(await open().read('digits', { from: 2, length: 3 }));
  }

  it('D580: finds a range in the reply by its Content-Range, whatever the status', async () => {
    for (const status of [200, 206]) {
      expect(await readRange(status, 'bytes 2-4/8', '234')).to.equal('234');
      expect(await readRange(status, 'bytes 2-4/*', '234')).to.equal('234');
      expect(await readRange(status, 'bytes 1-7/8', '1234567')).to.equal('234');
      expect(await readRange(status, 'bytes 2-3/4', '23')).to.equal('23');
    }
    expect(await readRange(200, '', '01234567')).to.equal('234');
    expect(await readRange(206, '', '234')).to.equal('234');
  });

  it('D580: rejects a reply that lacks requested bytes, or contradicts its Content-Range', async () => {
    for (const [range, body] of [
      ['bytes 3-5/8', '345'],
      ['bytes 2-4/8', '01234567'],
      ['nonsense', '234'],
      ['bytes 2-3/8', '23'],
    ] as const)
      await rejects(readRange(206, range, body), /does not match the request/);
    await rejects(open().read('digits'), /does not match the request/);
  });

  it('rejects a bucket that contains unrelated objects', async () => {
    server.objects.set('data/2026/orders.csv', Buffer.alloc(1));
    await rejects(
      writeBackup(new BackupRepository(open()), cut),
      /other files .* such as data\/2026\//,
    );
  });

  const wrongLists = {
    'an error': formatErrorXml('InternalError'),
    'a web page': '<html><body>Please log in</body></html>',
    'cut off': `<ListBucketResult>${lastPage}`,
    'truncated without a token': page('<IsTruncated>true</IsTruncated>'),
    'the same page again': page(
      '<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>',
    ),
    'about another prefix': page(`${lastPage}<Contents><Key>x</Key><Size>1</Size></Contents>`),
  };
  for (const [name, body] of Object.entries(wrongLists))
    it(`fails a prune when a listing with status 200 is ${name} (D60)`, async () => {
      for (const directory of ['backups', 'log']) {
        server.fault = ({ url = '' }) =>
          url.includes(`prefix=${directory}`) ? { status: 200, body } : undefined;
        await rejects(
          pruneBackups(new BackupRepository(open()), 1),
          new RegExp(`LIST ${directory}/: .*given up after`),
        );
      }
    });

  const transient: Readonly<Record<string, Fault>> = {
    SlowDown: { status: 503, body: formatErrorXml('SlowDown') },
    RequestTimeout: { status: 400, body: formatErrorXml('RequestTimeout') },
    'no reply': 'reset',
  };
  for (const [name, fault] of Object.entries(transient))
    it(`completes a backup after two minutes of ${name}, and warns while it retries`, async () => {
      server.fault = ({ url = '', method }) =>
        method === 'PUT' && url.includes('/data/') && nowMs < 120_000 ? fault : undefined;
      await writeBackup(new BackupRepository(open()), cut);
      expect(nowMs).to.be.at.least(120_000);
      expect(warnings[0]).to.include(name).and.include('next attempt in 0.1 s');
    });

  it('fails a backup after five minutes of 503 replies, and retries the cleanup only briefly', async () => {
    let isDown = false;
    server.fault = ({ url = '' }) =>
      (isDown ||= url.includes('/data/')) ? transient['SlowDown'] : undefined;
    const repository = new BackupRepository(open(), (line) => warnings.push(line));
    await rejects(
      writeBackup(repository, cut),
      /PUT data\/\S+: 503 SlowDown.*given up after 3\d\d s/,
    );
    expect(nowMs).to.be.within(300_000, 340_000);
    expect(warnings.at(-1)).to.match(/\.begun stays/);
  });

  it('retries for five minutes again once a request has succeeded after an outage', async () => {
    const store = open();
    for (let outage = 0; outage < 2; outage++) {
      server.fault = () => transient['SlowDown'];
      await rejects(store.read('file'), /given up after 3\d\d s/);
      server.fault = () => undefined;
      await store.read('file');
    }
  });

  it('D773: repeats an upload that a gateway has answered with an empty 200', async () => {
    const store = open();
    const content = Buffer.from('content');
    let puts = 0;
    server.fault = ({ method }) =>
      method === 'PUT' && puts++ % 2 === 0 ? { status: 200, body: '' } : undefined;
    await store.write('a', content);
    expect(await store.create('b', content)).to.equal(true);
    expect([await store.read('a'), await store.read('b')]).to.deep.equal([content, content]);
    expect(warnings[0]).to.include('200 without the ETag');
  });

  const gatewayPages: readonly Exclude<Fault, 'reset'>[] = [
    { status: 404, body: '404 page not found' },
    { status: 403, body: '<html>Forbidden</html>' },
    { status: 302, body: '', headers: { location: '/login' } },
    { status: 200, body: 'no healthy upstream', headers: { 'content-type': 'text/plain' } },
    {
      status: 200,
      body: '<html>Back soon</html>',
      headers: { 'content-type': 'text/html', etag: '"1"' },
    },
  ];
  for (const fault of gatewayPages)
    it(`D773: retries every kind of request after a gateway's ${fault.status} '${fault.body}'`, async () => {
      const store = open();
      const content = Buffer.from('content');
      let requests = 0;
      server.fault = () => (requests++ % 2 === 0 ? fault : undefined);
      await store.write('a', content);
      expect(await store.create('b', content)).to.equal(true);
      expect(await store.read('a')).to.deep.equal(content);
      expect(String(await store.read('a', { from: 1, length: 2 }))).to.equal('on');
      await store.measureAgeMs('a');
      await store.remove('a');
      expect(await store.read('a')).to.equal(undefined);
      expect([...(await store.list('')).keys()]).to.deep.equal(['b']);
      expect(warnings).to.have.length(requests / 2);
    });

  it('gives up after 13 seconds if the service has never replied', async () => {
    server.fault = () => 'reset';
    await rejects(
      open().list('data'),
      /no reply from http:\S+ other side closed \(given up after 13 s/,
    );
  });

  const refusals: readonly (readonly [Fault, RegExp])[] = [
    [{ status: 400, body: formatErrorXml('ExpiredToken') }, /400 ExpiredToken: .*use a role/],
    [
      { status: 403, body: formatErrorXml('SignatureDoesNotMatch', 'It isn&#39;t equal') },
      /403 SignatureDoesNotMatch: It isn't equal: check AWS_SECRET_ACCESS_KEY/,
    ],
    [
      {
        status: 301,
        body: formatErrorXml('PermanentRedirect'),
        headers: { 'x-amz-bucket-region': 'eu-west-1' },
      },
      /301 PermanentRedirect: .*set AWS_REGION to eu-west-1/,
    ],
    [
      { status: 404, body: formatErrorXml('NoSuchBucket') },
      /404 NoSuchBucket: .*create the bucket/,
    ],
  ];
  for (const [fault, message] of refusals)
    it(`fails without retrying and reports ${message.source}`, async () => {
      server.fault = () => fault;
      await rejects(open().read('backups/x.json'), message);
      expect(warnings).to.deep.equal([]);
    });

  it("suggests NODE_EXTRA_CA_CERTS when the service's CA is not trusted", () => {
    const cause = Object.assign(new Error('self-signed certificate'), {
      code: 'DEPTH_ZERO_SELF_SIGNED_CERT',
    });
    const { message, isTransient } = createNetworkFailure(
      new Error('fetch failed', { cause }),
      service,
    );
    expect(message).to.match(/self-signed certificate: set NODE_EXTRA_CA_CERTS/);
    expect(isTransient).to.equal(false);
  });
});
