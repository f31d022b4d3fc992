/**
 * Runs compose.yaml with backups to an S3 server, and compose.standby.yaml beside it.
 *
 * @needsSystem The services run under podman.
 */
import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { nameServerAddress } from '../../scripts/system/addresses.js';
import { workDirectory } from '../../scripts/system/sandbox.js';
import { composeStandby, type Variables } from '../processes/deploy/deploy-files.js';
import { RedisClient } from '../support/redis-client.js';
import { waitUntil } from './support/checks.js';
import { ComposeProject, startEngine } from './support/compose-project.js';
import { defineContainerScenario } from './support/container-scenario.js';
import { useImage } from './support/containers.js';
import { startNameServer } from './support/network.js';

const location = 's3://backups/prod';
/** compose.yaml publishes the plain Redis ports of its nodes here. */
const redisPorts = [6379, 6380, 6381];

/** Starts an S3 server that ends with the sandbox, and returns the variables that lead to it. */
async function startS3Server(): Promise<Variables> {
  const directory = join(workDirectory, 's3');
  mkdirSync(join(directory, 'backups'), { recursive: true });
  // All containers reach the name server's address, so the S3 server shares it.
  const address = `${nameServerAddress}:9000`;
  const args = ['serve', 's3', directory, `--addr=${address}`, '--auth-key=tester,secret'];
  spawn('rclone', args, {
    stdio: 'ignore',
    env: { PATH: process.env['PATH'], HOME: workDirectory },
  });
  await waitUntil('the S3 server answers', () => fetch(`http://${address}`));
  return {
    AWS_ACCESS_KEY_ID: 'tester',
    AWS_SECRET_ACCESS_KEY: 'secret',
    AWS_REGION: 'us-east-1',
    AWS_EC2_METADATA_DISABLED: 'true',
    AWS_ENDPOINT_URL: `http://${address}`,
  };
}

describe('the Compose files, under podman', function () {
  this.timeout(1_200_000);

  defineContainerScenario(async () => {
    useImage();
    await startNameServer();
    await startEngine();
    const s3 = await startS3Server();
    const primary = new ComposeProject({
      name: 'quorate',
      subnet: '198.51.100',
      companion: 'backup',
      variables: { ...s3, BACKUP_TO: location, BACKUP_POINT_EVERY: '2s' },
    });
    const standby = new ComposeProject({
      name: 'dr',
      subnet: '203.0.113',
      companion: 'standby',
      variables: { ...s3, ...composeStandby, STANDBY_FROM: location },
      firstPort: 8400,
    });
    return {
      primary,
      standby,
      location,
      async backUpPromoted() {
        await standby.startBackups({ COMPOSE_PROFILES: 'promoted', BACKUP_TO: '/data' });
        return '/data';
      },
      async expectOwnParts(ledger) {
        for (const port of redisPorts) {
          const redis = new RedisClient(port);
          await ledger.expectIn(async (keys) =>
            (await redis.askAll(keys.map((key) => `GET ${key}`))).map(String),
          );
          redis.close();
        }
        const dashboard = await fetch('http://127.0.0.1:7402/ui/');
        expect(dashboard.status, 'the dashboard').to.equal(200);
      },
    };
  });
});
