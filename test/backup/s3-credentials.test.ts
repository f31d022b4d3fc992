import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { copyFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { mock } from 'node:test';
import { pathToFileURL } from 'node:url';
import { S3Store } from '../../src/backup/stores/s3-store.js';
import { UsageError } from '../../src/runtime/command-errors.js';
import { resetAwsEnvironment } from '../support/aws-environment.js';
import { BucketServer, formatErrorXml } from './support/bucket-server.js';
import { credentialLifetimeMs, roleKinds, RoleServer } from './support/role-server.js';

describe('the credentials for S3', () => {
  let bucket: BucketServer;
  let roles: RoleServer;
  let [service, nowMs] = ['', 0];
  let warnings: string[] = [];

  function open(variables: Readonly<Record<string, string>>): S3Store {
    resetAwsEnvironment({ ...variables, AWS_ENDPOINT_URL_S3: service });
    return new S3Store('s3://bucket', process.env, {
      monotonicMs: () => nowMs,
      pause: (ms) => {
        nowMs += ms;
        return Promise.resolve();
      },
      warn: (line) => warnings.push(line),
    });
  }
  const upload = (store: S3Store): Promise<void> => store.write('file', Buffer.alloc(1));

  beforeEach(async () => {
    [bucket, roles, warnings, nowMs] = [new BucketServer(), new RoleServer(), [], Date.now()];
    bucket.brokenReplyShare = 0;
    bucket.fault = (request) => roles.checkCredentials(request);
    service = await bucket.start();
    await roles.start();
    mock.method(Date, 'now', () => nowMs);
  });

  afterEach(() => {
    mock.restoreAll();
    resetAwsEnvironment();
    bucket.close();
    roles.close();
  });

  for (const kind of roleKinds)
    describe(`from a role (${kind})`, () => {
      it('D582: are shared by requests, and renewed with the current token before they expire', async () => {
        const store = open(roles.getVariables(kind));
        for (let hour = 1; hour <= 5; hour++) {
          await Promise.all([upload(store), upload(store)]);
          await upload(store);
          expect(roles.expiries.size).to.equal(hour);
          nowMs += credentialLifetimeMs - 1000;
          roles.rotateToken();
        }
        expect(warnings).to.deep.equal([]);
      });

      it('D582: are renewed when S3 calls them expired', async () => {
        const store = open(roles.getVariables(kind));
        await upload(store);
        roles.expiries.clear();
        await upload(store);
        expect([...roles.expiries.keys()]).to.deep.equal(['key2']);
      });

      it('D775: are fetched only once more for a request that lacks a permission', async () => {
        bucket.fault = () => ({ status: 403, body: formatErrorXml('AccessDenied') });
        await rejects(upload(open(roles.getVariables(kind))), /403 AccessDenied/);
        expect([roles.expiries.size, warnings]).to.deep.equal([2, []]);
      });

      it('D583: cause no usage error while their source fails, and return afterwards', async () => {
        const first = open(roles.getVariables(kind));
        await upload(first);
        nowMs += 90 * 86_400_000;
        for (const store of [first, open(roles.getVariables(kind))]) {
          roles.isRefusing = true;
          const failure: unknown = await upload(store).catch((error: unknown) => error);
          expect(failure).not.to.be.instanceOf(UsageError);
          expect(String(failure)).to.match(/cannot get AWS credentials/);
          roles.isRefusing = false;
          await upload(store);
        }
      });
    });

  it('D775: are read again from a profile after any refusal, by the same store', async () => {
    const file = join(roles.directory, 'credentials');
    const setKey = (id: string): void => {
      writeFileSync(file, `[backup]\naws_access_key_id=${id}\naws_secret_access_key=secret\n`);
    };
    const store = open({ AWS_SHARED_CREDENTIALS_FILE: file, AWS_PROFILE: 'backup' });
    setKey('first');
    for (const code of ['InvalidAccessKeyId', 'AccessDenied', 'SignatureDoesNotMatch']) {
      const id = `after${code}`;
      bucket.fault = ({ headers }) =>
        headers.authorization?.includes(id) === true
          ? undefined
          : { status: 403, body: formatErrorXml(code) };
      await rejects(upload(store), new RegExp(`403 ${code}`));
      setKey(id);
      await Promise.all([upload(store), upload(store)]);
    }
    expect(warnings).to.deep.equal([]);
  });

  it('are reported with the source that refused them', async () => {
    roles.isRefusing = true;
    await rejects(upload(open(roles.getVariables('web identity'))), /Not authorized/);
    await rejects(
      upload(open(roles.getVariables('container'))),
      /with AWS_CONTAINER_CREDENTIALS_FULL_URI/,
    );
  });

  it('come from a bundle that needs no installed SDK', async () => {
    const copy = join(roles.directory, 'provider.mjs');
    copyFileSync(new URL('../../src/backup/stores/aws-provider.js', import.meta.url), copy);
    const bundle = (await import(pathToFileURL(copy).href)) as {
      defaultProvider(): () => Promise<object>;
    };
    resetAwsEnvironment(roles.getVariables('container'));
    expect(await bundle.defaultProvider()()).to.include({ accessKeyId: 'key1' });
  });

  it('come from an access key first, and then from the current content of a profile', async () => {
    const used: unknown[] = [];
    bucket.fault = ({ headers }) => {
      used.push(/Credential=(\w+)/.exec(headers.authorization ?? '')?.[1]);
      return undefined;
    };
    const file = join(roles.directory, 'credentials');
    const profile = {
      ...roles.getVariables('instance'),
      AWS_SHARED_CREDENTIALS_FILE: file,
      AWS_PROFILE: 'backup',
    };
    for (const id of ['old', 'new']) {
      writeFileSync(file, `[backup]\naws_access_key_id=${id}\naws_secret_access_key=secret\n`);
      await upload(open({ ...profile, AWS_ACCESS_KEY_ID: '', AWS_SECRET_ACCESS_KEY: '' }));
    }
    await upload(open({ ...profile, AWS_ACCESS_KEY_ID: 'fixed', AWS_SECRET_ACCESS_KEY: 'secret' }));
    expect(used).to.deep.equal(['old', 'new', 'fixed']);
  });
});
