/**
 * Replaces the user and password of a URL, so that a message can repeat it. The URL may be malformed,
 * and its password may contain any character, so everything before the last `@` is hidden. A path
 * such as `s3://bucket/a@b` stays as it is.
 *
 * @example hideCredentials('s3://key:secret@bucket/path') // 's3://***@bucket/path'
 */
export function hideCredentials(url: string): string {
  const [scheme = ''] = /^[a-z][a-z0-9+.-]*:\/+/i.exec(url) ?? [];
  return scheme + url.slice(scheme.length).replace(/^[^/:]*:.*@/s, '***@');
}
