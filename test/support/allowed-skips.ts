/** The only tests that may be skipped in CI, by the beginning of their full title. Any other skip fails there. */
const allowedSkips: readonly { readonly title: string; readonly reason: string }[] = [
  {
    title: 'a node whose disk is nearly full leads no shard',
    reason:
      'The test sets --disk-reserve-mib above the free space, which is impossible from 1 TiB on.',
  },
];

export function isAllowedSkip(fullTitle: string): boolean {
  return allowedSkips.some(({ title }) => fullTitle.startsWith(title));
}
