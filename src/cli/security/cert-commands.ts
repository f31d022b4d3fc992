/**
 * Defines `quorate cert`, which creates and inspects the TLS certificates of a cluster's CA, nodes
 * and users.
 */
import { X509Certificate } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { isIP } from 'node:net';
import { dirname, join } from 'node:path';
import { Command } from 'commander';
import { findFirstToExpire, splitPem } from '../../auth/chain.js';
import type * as issue from '../../auth/issue.js';
import { parseOutputFormat } from '../options.js';
import {
  formatDuration,
  printJson,
  printTable,
  Unhealthy,
  UsageError,
  type OutputFormat,
} from '../output.js';
import { shellQuote } from '../../config/shell-quote.js';
import { dayMs, parseDurationMs } from '../duration.js';

interface CertificateFlags {
  /** The certificate's validity, as a number of days or a duration such as '36h'. */
  readonly days: string;
  readonly force?: boolean;
}

interface CaSignedCertificateFlags extends CertificateFlags {
  /** The directory of the CA that signs the certificate. */
  readonly ca: string;
}

interface NodeFlags extends CaSignedCertificateFlags {
  readonly tlsName: string;
  readonly host?: string;
}

const validityDaysMax = 36_500;
/** A certificate's user name follows the same rule as the names of the cluster's users. */
const userNamePattern = /^[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?$/;
const hostNamePattern =
  /^(?=.{1,253}$)[a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*$/i;

/** Imported lazily, because the packages that issue certificates are slow to load. */
const importCertificateIssuer = (): Promise<typeof issue> => import('../../auth/issue.js');

export function certCommand(): Command {
  const cert = new Command('cert').addHelpText(
    'after',
    `
Examples:
  quorate cert ca              create a CA in the directory quorate-ca
  quorate cert node node-1     create the directory node-1 for \`quorate server --tls node-1\`
  quorate cert user ann        create the directory ann for \`quorate status --tls ann\`
  quorate cert show node-1     show its identity and expiry`,
  );
  withCertificateFlags(cert.command('ca [directory]'), '3650')
    .description('create a CA, which signs all certificates of a cluster (default: quorate-ca)')
    .action(runCreateCa);
  withCertificateFlags(cert.command('node [directory]'), '365')
    .description('create the certificate of a node (default: node)')
    .option('--ca <directory>', 'directory of the CA', 'quorate-ca')
    .option(
      '--tls-name <name>',
      'name in the certificate; must match the server option --tls-name',
      'node.quorate',
    )
    .option('--host <names>', 'DNS names and IP addresses for clients that verify host names')
    .action(runCreateNode);
  withCertificateFlags(cert.command('user <name> [directory]'), '365')
    .description('create the certificate of a user (default: a directory of that name)')
    .option('--ca <directory>', 'directory of the CA', 'quorate-ca')
    .action(runCreateUser);
  cert
    .command('show <directory>')
    .description('show the identity, issuer and expiry of a certificate')
    .option('-o, --output <form>', 'output format: table or json', parseOutputFormat, 'table')
    .action(showCertificate);
  return cert;
}

function withCertificateFlags(command: Command, days: string): Command {
  return command
    .option('--days <duration>', 'validity period, e.g. 90d or 36h (bare number: days)', days)
    .option('--force', 'replace files that exist');
}

async function runCreateCa(directory = 'quorate-ca', flags: CertificateFlags): Promise<void> {
  const options = parseCertificateFlags(directory, flags);
  await (await importCertificateIssuer()).createCa(options);
  printCreatedCertificate(directory, 'ca.crt', 'ca.key');
  const ca = directory === 'quorate-ca' ? '' : ` --ca ${shellQuote(directory)}`;
  console.log(`next: quorate cert node node-1${ca}   for each node
      quorate cert user ann${ca}      for each user
Keep ${join(directory, 'ca.key')} secret and away from the nodes: with it anyone can become a node.`);
}

async function runCreateNode(directory = 'node', flags: NodeFlags): Promise<void> {
  const { ca, tlsName } = flags;
  const hosts = flags.host?.split(',').map((name) => name.trim()) ?? [];
  for (const name of hosts)
    if (isIP(name) === 0) checkName('--host', name, hostNamePattern, 'DNS names or IP addresses');
  checkName('--tls-name', tlsName, hostNamePattern, 'a DNS name');
  await (
    await importCertificateIssuer()
  ).createNodeCertificate({ ...parseCertificateFlags(directory, flags), ca, tlsName, hosts });
  printCreatedCertificate(directory, 'tls.crt', 'tls.key, ca.crt');
  const named = tlsName === 'node.quorate' ? '' : ` --tls-name ${tlsName}`;
  console.log(
    `next: copy ${directory} to the node's machine, and start the node with --tls ${shellQuote(directory)}${named}`,
  );
}

async function runCreateUser(
  name: string,
  ...rest: [string | undefined, CaSignedCertificateFlags]
): Promise<void> {
  const [directory = name, flags] = rest;
  checkName(
    'the name',
    name,
    userNamePattern,
    'up to 63 letters (a to z), digits, dashes and underscores',
  );
  await (
    await importCertificateIssuer()
  ).createUserCertificate({ ...parseCertificateFlags(directory, flags), ca: flags.ca, name });
  printCreatedCertificate(directory, 'tls.crt', 'tls.key, ca.crt');
  console.log(
    `next: give ${directory} to ${name}, who runs quorate with --tls ${shellQuote(directory)} or sets QUORATE_TLS`,
  );
}

function parseCertificateFlags(
  directory: string,
  { days, force = false }: CertificateFlags,
): issue.CertificateOptions {
  const validityMs = parseDurationMs('--days', days, { unit: 'd', min: 1, max: validityDaysMax });
  return { directory, force, days: validityMs / dayMs };
}

function checkName(what: string, name: string, pattern: RegExp, rule: string): void {
  if (!pattern.test(name)) throw new UsageError(`${what} must be ${rule}, got '${name}'`);
}

function printCreatedCertificate(directory: string, certificate: string, others: string): void {
  const { identity, expiresAt: ends } = summarizeCertificate(join(directory, certificate));
  console.log(
    `made ${join(directory, certificate)} for ${identity}, valid until ${formatDate(ends)}`,
  );
  console.log(`     and beside it ${others}`);
}

interface CertificateSummary {
  readonly identity: string;
  readonly issuer: string;
  /** The earliest expiry in the certificate chain. */
  readonly expiresAt: Date;
  /** The name of the CA that expires first, or undefined if the certificate itself does. */
  readonly limitedBy: string | undefined;
}

function summarizeCertificate(path: string): CertificateSummary {
  const [own, ...chain] = readCertificates(path);
  const caPath = join(dirname(path), 'ca.crt');
  const trusted = caPath !== path && existsSync(caPath) ? readCertificates(caPath) : [];
  const expiry = findFirstToExpire(own, chain, trusted);
  const { subject, subjectAltName, issuer } = own;
  const names = subjectAltName?.replaceAll(/(DNS|IP Address):/g, '');
  return {
    identity: names ?? subject.replace('CN=', ''),
    issuer: issuer.replace('CN=', ''),
    expiresAt: new Date(expiry.atMs),
    limitedBy: expiry.ca,
  };
}

function readCertificates(path: string): [X509Certificate, ...X509Certificate[]] {
  try {
    const bytes = readFileSync(path);
    // A file without a PEM block may be DER-encoded.
    const [first = bytes, ...rest] = splitPem(bytes.toString());
    return [new X509Certificate(first), ...rest.map((block) => new X509Certificate(block))];
  } catch (cause) {
    throw new Error(`${path} is not a certificate: copy or create it again`, { cause });
  }
}

function showCertificate(directory: string, { output }: { readonly output: OutputFormat }): void {
  const path = ['tls.crt', 'ca.crt']
    .map((name) => join(directory, name))
    .find((each) => existsSync(each));
  if (path === undefined)
    throw new Error(
      `${directory} has neither tls.crt nor ca.crt: name a directory created by \`quorate cert\``,
    );
  const { identity, issuer, expiresAt: ends, limitedBy } = summarizeCertificate(path);
  const leftMs = ends.getTime() - Date.now();
  if (output === 'json')
    printJson({
      identity,
      issuer,
      ends: ends.toISOString(),
      ...(limitedBy !== undefined && { limitedBy }),
    });
  else {
    printTable(
      ['identity', 'issuer', 'ends', 'left'],
      [[identity, issuer, formatDate(ends), leftMs < 0 ? 'expired' : formatDuration(leftMs)]],
    );
    if (limitedBy !== undefined)
      console.log(`the CA '${limitedBy}' expires on that day, before the certificate itself`);
  }
  if (leftMs < 0)
    throw new Unhealthy(
      limitedBy === undefined
        ? `${path} expired on ${formatDate(ends)}: make a new one with \`quorate cert\` --force`
        : `the CA '${limitedBy}' of ${path} expired on ${formatDate(ends)}: renew the CA and the certificate`,
    );
}

function formatDate(date: Date): string {
  return date.toISOString().slice(0, 10);
}
