/** The subcommands of CLIENT for client-side caching: TRACKING, CACHING, TRACKINGINFO and GETREDIR. */
import { clusterScope, type CommandContext, type NodeHandler } from '../definition/command.js';
import { CommandError } from '../protocol/errors.js';
import type { NodeSubcommand } from './support/subcommands.js';
import { toClientId } from '../clients/client-ids.js';
import { createVisibilityFilter, selectClients } from '../clients/client-selection.js';
import { parseIntegerArg, syntaxError, toUpperCase } from '../protocol/arguments.js';
import { array, bulk, integer, ok } from '../protocol/reply.js';
import {
  createLocalTarget,
  type ClientTracking,
  type RedirectTarget,
  type TrackingSettings,
} from '../tracking/client-tracking.js';

export const prefixesMax = 128;
const flagNames = ['BCAST', 'OPTIN', 'OPTOUT', 'NOLOOP'];

interface TrackingOptions {
  readonly flags: Set<string>;
  readonly prefixes: string[];
  redirect: RedirectTarget | undefined;
}

/** To a user without the permission `operate`, the connections of other users do not exist. */
async function findRedirectTarget(
  arg: Buffer,
  { clients, client, peers, store }: CommandContext,
): Promise<RedirectTarget> {
  const id = toClientId(parseIntegerArg(arg));
  const filter = { ...createVisibilityFilter(client.login), ids: [id] };
  const [local] = selectClients(clients, filter, store.monotonicMs());
  if (local !== undefined) return createLocalTarget(local);
  const node = await peers?.clients.findNode(filter);
  if (peers !== undefined && node !== undefined) return peers.redirects.createTarget(node, id);
  throw new CommandError('ERR The client ID you want redirect to does not exist');
}

async function parseOptions(
  args: readonly Buffer[],
  context: CommandContext,
): Promise<TrackingOptions> {
  const options: TrackingOptions = { flags: new Set(), prefixes: [], redirect: undefined };
  const { keyBytesMax } = context.store.limits;
  for (let index = 0; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    const value = name === 'REDIRECT' || name === 'PREFIX' ? args[++index] : undefined;
    if (flagNames.includes(name)) options.flags.add(name);
    else if (value === undefined) throw new CommandError(syntaxError);
    else if (name === 'REDIRECT' && options.redirect !== undefined)
      throw new CommandError('ERR A client can only redirect to a single other client');
    else if (name === 'REDIRECT') options.redirect = await findRedirectTarget(value, context);
    else if (value.length > keyBytesMax)
      throw new CommandError(`ERR a prefix is over the limit of ${keyBytesMax} bytes`);
    else options.prefixes.push(value.toString('latin1'));
  }
  return options;
}

function checkPrefixes(given: readonly string[], existing: ReadonlySet<string>): void {
  if (given.length + existing.size > prefixesMax)
    throw new CommandError(`ERR a connection can track ${prefixesMax} prefixes: use shorter ones`);
  for (const [index, prefix] of given.entries()) {
    const overlaps = (other: string): boolean =>
      other.startsWith(prefix) || prefix.startsWith(other);
    const old = [...existing].sort().find(overlaps);
    const other = old ?? given.slice(index + 1).find(overlaps);
    if (other !== undefined)
      throw new CommandError(
        `ERR Prefix '${prefix}' overlaps with ${old === undefined ? 'another provided' : 'an existing'} prefix '${other}'. ` +
          'Prefixes for a single client must not overlap.',
      );
  }
}

function toSettings(
  { flags, prefixes, redirect }: TrackingOptions,
  tracking: ClientTracking,
): TrackingSettings {
  const old = tracking.settings?.mode;
  const [isBroadcast, isOptIn, isOptOut] = [
    flags.has('BCAST'),
    flags.has('OPTIN'),
    flags.has('OPTOUT'),
  ];
  const switchError = (modes: string): CommandError =>
    new CommandError(
      `ERR You can't switch ${modes} before disabling tracking for this client, and then re-enabling it with a different mode.`,
    );
  if (!isBroadcast && prefixes.length > 0)
    throw new CommandError('ERR PREFIX option requires BCAST mode to be enabled');
  if (old !== undefined && (old === 'bcast') !== isBroadcast)
    throw switchError('BCAST mode on/off');
  if (isBroadcast && (isOptIn || isOptOut))
    throw new CommandError('ERR OPTIN and OPTOUT are not compatible with BCAST');
  if (isOptIn && isOptOut)
    throw new CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode");
  if ((isOptIn && old === 'optout') || (isOptOut && old === 'optin'))
    throw switchError('OPTIN/OPTOUT mode');
  checkPrefixes(prefixes, tracking.prefixes);
  return {
    mode:
      (['bcast', 'optin', 'optout'] as const).find((mode) => flags.has(mode.toUpperCase())) ??
      'default',
    isNoLoop: flags.has('NOLOOP'),
    redirect,
    prefixes: isBroadcast && prefixes.length === 0 ? [''] : prefixes,
  };
}

const setTracking: NodeHandler = async ([state, ...args], context) => {
  const { tracking } = context.client;
  const options = await parseOptions(args, context);
  if (toUpperCase(state) === 'ON') await tracking.enable(toSettings(options, tracking));
  else if (toUpperCase(state) === 'OFF') tracking.disable();
  else throw new CommandError(syntaxError);
  return ok;
};

const setCaching: NodeHandler = ([arg], { client: { tracking } }) => {
  if (tracking.settings === undefined)
    throw new CommandError(
      'ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled',
    );
  const choice = toUpperCase(arg);
  if (choice !== 'YES' && choice !== 'NO') throw new CommandError(syntaxError);
  const mode = choice === 'YES' ? 'optin' : 'optout';
  if (tracking.settings.mode !== mode)
    throw new CommandError(
      `ERR CLIENT CACHING ${choice} is only valid when tracking is enabled in ${mode.toUpperCase()} mode.`,
    );
  tracking.hasCachingException = true;
  return ok;
};

const describeTracking: NodeHandler = (_, { client: { tracking } }) => {
  const mode = tracking.settings?.mode;
  const flags = {
    off: mode === undefined,
    on: mode !== undefined,
    bcast: mode === 'bcast',
    optin: mode === 'optin',
    'caching-yes': mode === 'optin' && tracking.hasCachingException,
    optout: mode === 'optout',
    'caching-no': mode === 'optout' && tracking.hasCachingException,
    noloop: tracking.isNoLoop,
    broken_redirect: tracking.isRedirectBroken,
  };
  const items = Object.entries(flags).flatMap(([name, isSet]) => (isSet ? [bulk(name)] : []));
  const prefixes = [...tracking.prefixes].sort().map((each) => bulk(Buffer.from(each, 'latin1')));
  return {
    kind: 'map',
    entries: [
      [bulk('flags'), { kind: 'set', items }],
      [bulk('redirect'), integer(tracking.redirectId)],
      [bulk('prefixes'), array(prefixes)],
    ],
  };
};

// Inside MULTI, TRACKING and CACHING would execute after the transaction's reads.
export const trackingSubcommands: Readonly<Record<string, NodeSubcommand>> = {
  tracking: {
    arity: -3,
    help: [
      '(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]',
      'Send invalidations for client-side caching.',
    ],
    forbiddenInMulti: true,
    runsAlone: true,
    scope: clusterScope,
    execute: setTracking,
  },
  caching: {
    arity: 3,
    help: [
      '(YES|NO)',
      'Track the keys of the next command in OPTIN mode, or do not in OPTOUT mode.',
    ],
    forbiddenInMulti: true,
    execute: setCaching,
  },
  trackinginfo: {
    arity: 2,
    help: ['', 'Describe the client-side caching of this connection.'],
    execute: describeTracking,
  },
  getredir: {
    arity: 2,
    help: ['', 'Return the id to which invalidations are redirected, 0 for none, or -1 if off.'],
    execute: (_, { client }) => integer(client.tracking.redirectId),
  },
};
