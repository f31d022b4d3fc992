/** Turns s3://BUCKET/PATH and the environment variables of docs/operate/s3.md into the settings of requests. */
import { isIP } from 'node:net';
import { UsageError } from '../../runtime/command-errors.js';
import { hideCredentials } from '../../runtime/hide-credentials.js';

export type Environment = Readonly<Record<string, string | undefined>>;

export interface S3Settings {
  /** The URL of the bucket, without a final slash. */
  readonly bucketUrl: string;
  /** The prefix of all object keys. It is empty or ends with a slash. */
  readonly objectKeyPrefix: string;
  readonly region: string;
  /** The headers that request server-side encryption. S3 accepts them only on uploads. */
  readonly encryptionHeaders: Readonly<Record<string, string>>;
}

/** Throws UsageError if the location or a variable is malformed. */
export function parseS3Settings(location: string, environment: Environment): S3Settings {
  const [, bucket, path = ''] = /^s3:\/\/([a-z0-9][a-z0-9._-]+)(?:\/(.*))?$/.exec(location) ?? [];
  // Paths with '.' or '..' are rejected, because URLs resolve these segments and listings do not.
  if (bucket === undefined || /(^|\/)\.\.?(\/|$)|^\//.test(path))
    throw new UsageError(
      `'${hideCredentials(location)}' must be s3://BUCKET or s3://BUCKET/PATH, where BUCKET has only lower-case letters, ` +
        "digits, '.', '-' and '_', and PATH has no '.' or '..' as a directory",
    );
  const region = readVariable(environment, 'AWS_REGION', 'AWS_DEFAULT_REGION') ?? 'us-east-1';
  return {
    bucketUrl: buildBucketUrl(bucket, region, environment),
    objectKeyPrefix: path === '' ? '' : `${path.replace(/\/+$/, '')}/`,
    region,
    encryptionHeaders: buildEncryptionHeaders(environment),
  };
}

/** Returns the first of the named variables that is set and not empty. */
export function readVariable(
  environment: Environment,
  ...names: readonly string[]
): string | undefined {
  return names.map((name) => environment[name]?.trim()).find((value) => (value ?? '') !== '');
}

/** Parses an HTTP or HTTPS address whose scheme is optional. Returns undefined if it is malformed. */
export function parseHttpUrl(address: string, defaultScheme: 'http' | 'https'): URL | undefined {
  const url = address.includes('://') ? address : `${defaultScheme}://${address}`;
  return /^https?:\/\/[^/]/i.test(url) && URL.canParse(url) ? new URL(url) : undefined;
}

function readChoice(
  environment: Environment,
  name: string,
  choices: readonly string[],
): string | undefined {
  const value = readVariable(environment, name);
  if (value === undefined || choices.includes(value)) return value;
  throw new UsageError(`${name} is '${value}', and must be one of ${choices.join(', ')}`);
}

function buildBucketUrl(bucket: string, region: string, environment: Environment): string {
  const domain = region.startsWith('cn-') ? 'amazonaws.com.cn' : 'amazonaws.com';
  const service =
    readVariable(environment, 'AWS_ENDPOINT_URL_S3', 'AWS_ENDPOINT_URL') ??
    `s3.${region}.${domain}`;
  const endpoint = parseHttpUrl(service, 'https');
  if (endpoint === undefined)
    throw new UsageError(
      `'${hideCredentials(service)}' is not a valid S3 endpoint: check AWS_ENDPOINT_URL and AWS_REGION`,
    );
  const { protocol, host, hostname } = endpoint;
  const path = endpoint.pathname.replace(/\/+$/, '');
  if (readChoice(environment, 'QUORATE_S3_ADDRESSING', ['path', 'virtual']) !== 'virtual')
    return `${protocol}//${host}${path}/${bucket}`;
  if (isIP(hostname) !== 0 || hostname.startsWith('['))
    throw new UsageError(
      `QUORATE_S3_ADDRESSING=virtual needs an endpoint with a host name, unlike '${hideCredentials(service)}'`,
    );
  return `${protocol}//${bucket}.${host}${path}`;
}

function buildEncryptionHeaders(environment: Environment): Readonly<Record<string, string>> {
  const keyId = readVariable(environment, 'QUORATE_S3_SSE_KMS_KEY_ID');
  const method = readChoice(environment, 'QUORATE_S3_SSE', ['AES256', 'aws:kms', 'aws:kms:dsse']);
  if (keyId !== undefined && method?.startsWith('aws:kms') !== true)
    throw new UsageError('QUORATE_S3_SSE_KMS_KEY_ID needs QUORATE_S3_SSE=aws:kms or aws:kms:dsse');
  return {
    ...(method !== undefined && { 'x-amz-server-side-encryption': method }),
    ...(keyId !== undefined && { 'x-amz-server-side-encryption-aws-kms-key-id': keyId }),
  };
}
