/** Signs requests to S3 with AWS Signature Version 4. */
import { createHash } from 'node:crypto';
import { AwsV4Signer } from 'aws4fetch';

export interface Credentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  /** Set only for temporary AWS credentials. */
  readonly sessionToken?: string | undefined;
}

export interface UnsignedRequest {
  readonly method: string;
  /** The URL, whose path and query must already be escaped with `escapeUri`. */
  readonly url: URL;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array | undefined;
}

/** Returns the signed headers to send. The signature covers all headers and the body. */
export async function signRequest(
  { method, url, headers, body }: UnsignedRequest,
  {
    sessionToken = '',
    accessKeyId,
    secretAccessKey,
    region,
  }: Credentials & { readonly region: string },
  nowMs: number,
): Promise<Headers> {
  const bodyHash = createHash('sha256')
    .update(body ?? '')
    .digest('hex');
  const signer = new AwsV4Signer({
    accessKeyId,
    secretAccessKey,
    region,
    sessionToken,
    service: 's3',
    method,
    url: url.href,
    headers: { ...headers, 'x-amz-content-sha256': bodyHash },
    allHeaders: true,
    datetime: new Date(nowMs).toISOString().replaceAll(/[-:]|\.\d+/g, ''),
  });
  return (await signer.sign()).headers;
}

/** Escapes everything but the unreserved characters of RFC 3986. */
export function escapeUri(text: string): string {
  return encodeURIComponent(text).replaceAll(
    /[!'()*]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );
}
