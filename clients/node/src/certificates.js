// @ts-check
'use strict';
const { readFileSync, readdirSync } = process.getBuiltinModule('node:fs');
const path = process.getBuiltinModule('node:path');
const tls = process.getBuiltinModule('node:tls');

/** @import { Config } from './url' */

/** Where Debian, Fedora, openSUSE and the BSDs keep the system's CAs. */
const BUNDLES = ['/etc/ssl/certs/ca-certificates.crt', '/etc/pki/tls/certs/ca-bundle.crt', '/etc/ssl/ca-bundle.pem', '/etc/ssl/cert.pem'];

/** @type {string[] | undefined} */
let system;
/** @type {readonly string[] | undefined} */
let inherited;
/** @type {WeakMap<Config, {files: string, authorities?: readonly string[], context: import('node:tls').SecureContext}>} */
const contexts = new WeakMap();

/**
 * Returns the result of reading something that need not exist.
 * @template T
 * @param {() => T[]} read
 */
function optional(read) {
  try {
    return read();
  } catch {
    return [];
  }
}

/**
 * Returns Node's default CAs, if the URL needs them. It is the same array until the application calls tls.setDefaultCACertificates.
 * @param {Config} config
 */
function nodeAuthorities(config) {
  if (!config.tls || config.ca) return undefined;
  return inherited ?? tls.getCACertificates('default');
}

/**
 * Makes this thread use another's nodeAuthorities, because tls.setDefaultCACertificates affects only the thread that calls it.
 * @param {readonly string[] | undefined} authorities
 */
function inheritAuthorities(authorities) {
  inherited = authorities;
}

/** Returns the system's CAs, which Node leaves out by default. The variables are OpenSSL's. */
function systemAuthorities() {
  const { NODE_EXTRA_CA_CERTS, SSL_CERT_FILE, SSL_CERT_DIR } = process.env;
  const directories = SSL_CERT_DIR?.split(path.delimiter) ?? [];
  const files = [NODE_EXTRA_CA_CERTS ?? [], SSL_CERT_FILE || BUNDLES,
    directories.flatMap((directory) => optional(() => readdirSync(directory).map((name) => path.join(directory, name))))].flat();
  const stores = tls.getCACertificates('system'); // includes those of macOS and Windows
  return [...stores, ...files.flatMap((file) => optional(() => [readFileSync(file, 'utf8')]))];
}

/** @param {readonly string[]} authorities */
function withSystemAuthorities(authorities) {
  system ??= systemAuthorities();
  return [...new Set([...authorities, ...system])];
}

/**
 * Reads the URL's files for each connection, so that renewed ones are used. It parses them only after a change, because the
 * default CAs take tens of milliseconds.
 * @param {Config} config
 */
function secureContext(config) {
  const names = [config.ca, config.cert ?? config.key, config.key ?? config.cert];
  const [ca, cert, key] = names.map((file) => (file ? readFileSync(file) : undefined));
  const files = [ca, cert, key].join();
  const authorities = nodeAuthorities(config);
  let cached = contexts.get(config);
  if (cached?.files !== files || cached.authorities !== authorities) {
    const trusted = authorities ? withSystemAuthorities(authorities) : ca;
    cached = { files, authorities, context: tls.createSecureContext({ ca: trusted, cert, key }) };
    contexts.set(config, cached);
  }
  return cached.context;
}

/**
 * Reports whether a socket failed because one side rejected the other's certificate.
 * @param {import('node:net').Socket} socket
 * @param {NodeJS.ErrnoException} error
 */
function isCertificateError(socket, error) {
  return socket instanceof tls.TLSSocket && (Boolean(socket.authorizationError) || /ALERT_.*(CERTIFICATE|UNKNOWN_CA)/.test(error.code ?? ''));
}

module.exports = { secureContext, isCertificateError, nodeAuthorities, inheritAuthorities };
