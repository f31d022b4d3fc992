/** Checks that the output of a service, which ends up in a log, has no secret. */
import { expect } from 'chai';

const canary = 'never-in-a-log';

/** The secrets that the deployment files pass to a service. Every workload of the tests gets them. */
export const secretVariables = {
  AWS_ACCESS_KEY_ID: 'test',
  AWS_SECRET_ACCESS_KEY: `key-${canary}`,
  AWS_SESSION_TOKEN: `session-${canary}`,
  HTTPS_PROXY: `http://proxy:${canary}@127.0.0.1:1`,
} as const;

/** Matches an auth token, a private key, a URL with a password, and the variables above. */
const secretPattern = new RegExp(`qt-[0-9a-f]+-|PRIVATE KEY|://[^/\\s:]*:[^/\\s]+@|${canary}`);

export function expectNoSecret(service: string, output: string): void {
  const lines = output.split('\n').filter((line) => secretPattern.test(line));
  expect(lines, `the secrets in the output of ${service}`).to.eql([]);
}
