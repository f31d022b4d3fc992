/**
 * Keeps all tests and their child processes away from AWS and from this machine's credentials. The
 * provider chain finds no keys or profiles, skips the instance metadata, and has a local mock as
 * its STS, which refuses every request.
 */
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { devNull } from 'node:os';

const server = createServer((_, response) => response.writeHead(403).end());
await once(server.listen(0, '127.0.0.1'), 'listening');
server.unref();
const refusingUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

/** A test that builds the whole environment of a `quorate` process must include these variables. */
export const isolatedAwsEnvironment = {
  AWS_EC2_METADATA_DISABLED: 'true',
  AWS_EC2_METADATA_SERVICE_ENDPOINT: refusingUrl,
  AWS_ENDPOINT_URL: refusingUrl,
  AWS_ENDPOINT_URL_STS: refusingUrl,
  AWS_CONFIG_FILE: devNull,
  AWS_SHARED_CREDENTIALS_FILE: devNull,
} as const;

/** Replaces all AWS and S3 variables of this process with the isolated ones and `variables`. */
export function resetAwsEnvironment(variables: Readonly<Record<string, string>> = {}): void {
  for (const name of Object.keys(process.env))
    if (/^(AWS|QUORATE_S3)_/.test(name)) Reflect.deleteProperty(process.env, name);
  Object.assign(process.env, isolatedAwsEnvironment, variables);
}

resetAwsEnvironment();
