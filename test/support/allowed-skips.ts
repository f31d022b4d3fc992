/**
 * The only tests that may be skipped in CI, matched by a substring of the full title. Any other
 * skip fails the run.
 */
const allowedSkips: readonly { readonly title: string; readonly reason: string }[] = [
  {
    title: 'grpcurl',
    reason: 'grpcurl is not in Debian, and a machine may have no access to conda-forge.',
  },
  {
    title: 'actionlint',
    reason: 'actionlint is not in Debian, and a machine may have no access to conda-forge.',
  },
  {
    title: 'redis-server of conda-forge',
    reason: 'Debian has only Redis 7.0, and a machine may have no access to conda-forge.',
  },
  {
    title: 'compose.yaml',
    reason: 'docker-compose comes from conda-forge, to which a machine may have no access.',
  },
  {
    title: 'the Helm chart',
    reason: 'helm and kube-apiserver come from conda-forge, to which a machine may have no access.',
  },
  {
    title: 'the image of the Dockerfile',
    reason: 'buildah needs the right to mount, which root lacks in an unprivileged container.',
  },
  {
    title: 'as a user who is not root',
    reason: "Debian 13's Node.js 20, which the arm64 tests use, does not let root change its user.",
  },
];

export function isAllowedSkip(fullTitle: string): boolean {
  return allowedSkips.some(({ title }) => fullTitle.includes(title));
}
