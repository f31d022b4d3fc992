/**
 * Parses the times that operators give with `--at`. It accepts the spellings of logs and of `date`,
 * so that nobody retypes a time under stress. It never guesses a zone, because a wrong guess could
 * select a state from after the data was lost. `Date.parse` guesses, so it gets only the
 * ISO 8601 form into which each spelling is rewritten.
 *
 * For example, `05/Jan/2027:16:03:21 +0200` becomes `2027-01-05T16:03:21.000+02:00`.
 */
import { z } from 'zod';
import { UsageError } from '../output.js';

const monthNames = 'jan feb mar apr may jun jul aug sep oct nov dec'.split(' ');
const weekdayNames = 'sun mon tue wed thu fri sat'.split(' ');

const weekday = `(?:(?<weekday>${weekdayNames.join('|')}),? )?`;
const monthName = `(?<month>${monthNames.join('|')})`;
const day = String.raw`(?<day>\d\d?)`;
const year = String.raw`(?<year>\d{4})`;
const monthAndDay = [`${monthName} ${day}`, `${day} ${monthName}`];
const fraction = String.raw`(?:[.,](?<fraction>\d+))?`;
const clock = String.raw`(?<hour>\d\d?):(?<minute>\d\d)(?::(?<second>\d\d)${fraction})?(?: ?(?<half>[ap]m)\b)?`;
/** The layouts take any text for the zone, so that `parseZone` can say what is wrong with it. */
const zone = ' ?(?<zone>[a-z+-].*?)?';

const layouts = [
  // ISO 8601, RFC 3339, PostgreSQL and Go: 2027-01-05 16:03:21.5+02
  String.raw`${weekday}${year}[-/](?<month>\d\d)[-/](?<day>\d\d)[t ]${clock}${zone}`,
  // The basic format of ISO 8601: 20270105T160321Z
  String.raw`${year}(?<month>\d\d)(?<day>\d\d)t(?<hour>\d\d)(?<minute>\d\d)(?:(?<second>\d\d)${fraction})?${zone}`,
  // Apache and nginx: 05/Jan/2027:16:03:21 +0200
  `${day}/${monthName}/${year}:${clock}${zone}`,
  ...monthAndDay.flatMap((date) => [
    // date -R, HTTP and JavaScript: Tue, 05 Jan 2027 16:03:21 +0200
    `${weekday}${date},? ${year},? ${clock}${zone}`,
    // Git: Tue Jan 5 16:03:21 2027 +0200
    `${weekday}${date} ${clock} ${year}${zone}`,
    // date: Tue Jan 5 16:03:21 UTC 2027
    `${weekday}${date} ${clock}${zone} ${year}`,
  ]),
].map((layout) => new RegExp(`^${layout}$`, 'i'));

const utcPattern = /^(?:z|utc?|gmt)$/i;
/**
 * An offset may be followed by the zone's name, which Go and JavaScript add. It may follow GMT only
 * with its minutes, because `GMT+2` lies west of Greenwich in POSIX, and east of it elsewhere.
 */
const offsetPattern =
  /^(?:(?:gmt|utc)(?=[+-]\d\d:?\d\d))?(?<hours>[+-]\d\d)(?::?(?<minutes>\d\d)(?::00)?)?(?: (?<name>[a-z]{3,5}|[+-]\d+|\(.+\)))?$/i;
const isoSchema = z.iso.datetime({ offset: true });
const examples = "such as 2026-05-04T13:30Z, '2026-05-04 15:30:00+02' or @1777901400";

/** Parses the value of `--at` into Unix milliseconds. Smaller fractions are rounded down. */
export function parseTime(at: string): number {
  const text = at
    .trim()
    .replaceAll(/\s+/g, ' ')
    // Apache puts brackets around a time, and Go appends the reading of its monotonic clock.
    .replace(/^\[(.*)\]$/, '$1')
    .replace(/ m=[+-][\d.]+$/, '');
  const timeMs = parseUnixTime(text, at) ?? parseCalendarTime(text, at);
  if (timeMs !== undefined) return timeMs;
  throw timeError(at, `a date with its year, a time of day and a zone, ${examples}`);
}

/**
 * Tells the unit of a Unix time by its length: from 2001 to 2286, it has 10 digits as seconds, 13 as
 * milliseconds, 16 as microseconds and 19 as nanoseconds. Returns undefined unless the text is a number.
 */
function parseUnixTime(text: string, at: string): number | undefined {
  const [, mark, digits, decimals = ''] = /^(@?)(\d+)(?:[.,](\d+))?$/.exec(text) ?? [];
  if (digits === undefined) return undefined;
  if ([13, 16, 19].includes(digits.length)) return Number(digits.slice(0, 13));
  const resemblesDateAndHour = /^20\d\d(?:0[1-9]|1[0-2])[0-3]\d[0-2]\d$/.test(digits);
  const isSeconds =
    mark === '@' ? digits.length <= 10 : digits.length === 10 && !resemblesDateAndHour;
  if (isSeconds) return Number(digits + formatMilliseconds(decimals));
  throw timeError(
    at,
    `unambiguous, but this number could be a date without a zone, or a Unix time in an unknown unit: use a form ${examples}`,
  );
}

/** Returns undefined if the text has none of the layouts. */
function parseCalendarTime(text: string, at: string): number | undefined {
  const fields: Partial<Record<string, string>> | undefined = layouts
    .map((layout) => layout.exec(text)?.groups)
    .find(Boolean);
  if (fields === undefined) return undefined;
  const { month = '', hour = '', minute, second = '00', half } = fields;
  const monthNumber = monthNames.indexOf(month.toLowerCase()) + 1 || month;
  const date = `${fields['year']}-${padTwo(monthNumber)}-${padTwo(fields['day'] ?? '')}`;
  const hours = half === undefined ? hour : (Number(hour) % 12) + (/p/i.test(half) ? 12 : 0);
  const time = `${padTwo(hours)}:${minute}:${second}.${formatMilliseconds(fields['fraction'] ?? '')}`;
  const iso = `${date}T${time}${parseZone(fields['zone'], at)}`;
  const isHourValid = half === undefined || (Number(hour) >= 1 && Number(hour) <= 12);
  if (!isHourValid || !isoSchema.safeParse(iso).success)
    throw timeError(at, 'a time that exists, but its date, time of day or offset is out of range');
  const named = fields['weekday'];
  if (named !== undefined && named.toLowerCase() !== weekdayNames[new Date(date).getUTCDay()])
    throw timeError(at, `a time that exists, but ${date} is not a ${named}`);
  return Date.parse(iso);
}

/** Returns the zone as ISO 8601 writes it. */
function parseZone(text: string | undefined, at: string): string {
  if (text === undefined)
    throw timeError(
      at,
      'a time with its zone, because a guess could be hours off: add Z for UTC, or an offset such as +02:00',
    );
  if (utcPattern.test(text)) return 'Z';
  const { hours, minutes = '00', name = '' } = offsetPattern.exec(text)?.groups ?? {};
  const isContradicted = utcPattern.test(name) && (Number(hours) !== 0 || minutes !== '00');
  if (hours !== undefined && !isContradicted) return `${hours}:${minutes}`;
  throw timeError(
    at,
    `in UTC or have a numeric offset, because a zone such as '${text}' can have several meanings: ` +
      'replace it with its offset, such as +02:00, which date +%:z prints',
  );
}

function formatMilliseconds(decimals: string): string {
  return decimals.padEnd(3, '0').slice(0, 3);
}

function padTwo(value: number | string): string {
  return String(value).padStart(2, '0');
}

function timeError(at: string, requirement: string): UsageError {
  return new UsageError(`--at must be ${requirement}; got '${at}'`);
}
