// @ts-check
'use strict';
const { isIPv6 } = process.getBuiltinModule('node:net');

/**
 * @typedef {{host: string, port: number} | {path: string}} Address
 * @typedef {{hosts: Address[], tls: boolean, timeout: number, retry: number, prefix: string}
 *   & Record<'user' | 'password' | 'ca' | 'cert' | 'key', string | null>} Config
 */

/** @param {string} why quotes only option names: any other part of a malformed URL could be the password */
const invalid = (why) => new TypeError(`invalid qserver URL: ${why}`);

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    throw invalid('malformed percent-encoding; write % as %25');
  }
}

/**
 * @param {string} text
 * @returns {Address}
 */
function parseHost(text) {
  if (/^%2f/i.test(text)) return { path: decode(text) };
  const [, ipv6 = '', name, digits = '11211'] = /^(?:\[(.+)\]|([^\s:[\]%#]+))(?::(\d+))?$/.exec(text) ?? [];
  if (!name && !isIPv6(ipv6)) throw invalid('expected HOST, HOST:PORT or [IPV6]:PORT');
  const port = Number(digits);
  if (port < 1 || port > 65535) throw invalid('the port must be between 1 and 65535');
  return { host: name ?? ipv6, port };
}

/**
 * @param {Config} config
 * @param {string} option
 */
function setOption(config, option) {
  const [name, value = ''] = option.split(/=(.*)/s).map(decode);
  if (name === 'ca' || name === 'cert' || name === 'key') {
    if (!value) throw invalid(`${name} must name a file`);
    config[name] = value;
    config.tls = true;
  } else if (name === 'timeout' || name === 'retry') {
    if (!/^\d*\.?\d+$/.test(value)) throw invalid(`${name} must be a number of seconds`);
    config[name] = Number(value);
    if (!config.timeout) throw invalid('timeout must be positive');
  } else if (name === 'prefix') {
    if (!/^[A-Za-z0-9._:-]{1,100}$/.test(value)) throw invalid('bad prefix: expected 1 to 100 ASCII letters, digits or the characters . _ - :');
    config.prefix = value;
  } else {
    throw invalid(`unknown option ${name}; expected ca, cert, key, timeout, retry or prefix`);
  }
}

/** @type {Set<string>} lets qserver/testing notice a client that was created before its server */
const defaultsUsed = new Set();
/** @type {Map<object, string[]>} the hosts that the environment had selected before each open server of qserver/testing */
const offLimits = new Map();

function defaultUrl() {
  const url = process.env.QSERVER_URL || '127.0.0.1:11211';
  defaultsUsed.add(url);
  return url;
}

/** @returns {Config} */
function parseUrl(url = defaultUrl()) {
  if (typeof url !== 'string') throw invalid('expected a string');
  url = url.trim(); // a secret from a file often ends in a line break
  if (/^["']/.test(url)) throw invalid('expected no quotes around it');
  if (url.startsWith('/')) url = encodeURIComponent(url);
  const rest = url.replace(/^\w+:\/\//, '');
  if (/^[^/?]*(?!\/?\?(ca|cert|key|timeout|retry|prefix)=)[/?].*@/s.test(rest)) throw invalid('percent-encode any / or ? in the password, as %2F or %3F');
  if (/^[^?]*\/[^?]/.test(rest)) throw invalid('a path such as /0 is not allowed');
  const parts = /^(?:(qservers?):\/\/)?(?:([^:/?]+):([^/?]+)@)?([^/?@]+)\/?(?:\?(.*))?$/.exec(url);
  if (!parts) throw invalid('expected qserver[s]://[USER:PASSWORD@]HOST[:PORT][,HOST...][?OPTIONS]');
  const [, scheme, user, password, hosts, query] = parts;
  const config = {
    hosts: hosts.replace(/,\s*$/, '').split(',').map((host) => parseHost(host.trim())),
    user: user ? decode(user) : null,
    password: user ? decode(password) : null,
    tls: scheme === 'qservers',
    ca: null, cert: null, key: null, timeout: 10, retry: 15, prefix: '',
  };
  for (const option of query?.match(/[^&]+/g) ?? []) setOption(config, option);
  return config;
}

/**
 * Names the servers, without the credentials.
 * @param {Config} config
 */
function serverNames({ hosts }) {
  return hosts.map((address) => (
    'path' in address ? address.path : `${isIPv6(address.host) ? `[${address.host}]` : address.host}:${address.port}`)).join();
}

module.exports = { defaultsUsed, offLimits, parseUrl, serverNames };
