<?php

declare(strict_types=1);

namespace Qserver\Internal;

use Closure;
use Error;
use OpenSSLCertificate;
use UnexpectedValueException;

/**
 * Finds a cheap way to the CAs that PHP trusts by default.
 *
 * OpenSSL trusts both a bundle and a directory, which usually hold the same CAs. It parses the whole bundle for each
 * connection, but reads from the directory only the CA that it needs. It consults the directory only for subjects that
 * the bundle lacks, so the directory alone could accept a CA that the bundle has replaced.
 *
 * @internal
 */
final class SystemAuthorities
{
    /**
     * @param array<string> $files the directory's hashed names
     * @param array<string> $bundled the bundle's certificates, as DER
     */
    private function __construct(
        public readonly string $directory,
        private readonly array $files,
        private readonly array $bundled,
    ) {
    }

    /** Returns null unless PHP trusts the directory, and it looks complete enough to be worth a handshake. */
    public static function find(): ?self
    {
        if (PHP_OS_FAMILY === 'Windows' || !extension_loaded('openssl')) { // Windows has its own store
            return null;
        }

        return self::attempt(self::read(...));
    }

    /**
     * Reports whether the bundle has the same certificate as the directory, for each issuer that OpenSSL may have
     * looked up to verify a server. There must be at most one: among several, OpenSSL's choice depends on their order.
     *
     * @param list<OpenSSLCertificate> $chain what the server has sent
     */
    public function agreeOn(array $chain): bool
    {
        return self::attempt(fn (): bool => $this->compareIssuers($chain)) ?? false;
    }

    /** Returns null if the work meets a file or certificate that it cannot read, or a disabled function. */
    private static function attempt(Closure $work): mixed
    {
        set_error_handler(static fn (): bool => true); // the paths may be missing, or outside open_basedir
        try {
            return $work();
        } catch (UnexpectedValueException | Error) {
            return null;
        } finally {
            restore_error_handler();
        }
    }

    private static function read(): ?self
    {
        if (ini_get('openssl.cafile') !== '' || ini_get('openssl.capath') !== '') { // either replaces both defaults
            return null;
        }

        ['default_cert_file' => $bundle, 'default_cert_dir' => $directory] = openssl_get_cert_locations();
        if (!self::isInEffect($bundle, 'SSL_CERT_FILE') || !self::isInEffect($directory, 'SSL_CERT_DIR')) {
            return null;
        }

        $files = preg_grep('/^[0-9a-f]{8}\.\d+$/', scandir($directory, SCANDIR_SORT_NONE) ?: []);
        $bundled = array_unique(Certificate::decode((string) file_get_contents($bundle)));
        return count($files) >= count($bundled) ? new self($directory, $files, $bundled) : null;
    }

    /** Other paths are left to OpenSSL, which ignores the variables in a privileged program, as after setcap. */
    private static function isInEffect(string $default, string $variable): bool
    {
        $chosen = getenv($variable, local_only: true); // OpenSSL does not see FastCGI's parameters
        return $chosen === false || ($chosen !== '' && realpath($chosen) === realpath($default));
    }

    /** @param list<OpenSSLCertificate> $chain */
    private function compareIssuers(array $chain): bool
    {
        $pending = [];
        foreach ($chain as $sent) {
            $pending[] = Certificate::decode(openssl_x509_export($sent, $pem) ? $pem : '')[0];
        }

        $compared = [];
        while ($pending !== []) {
            $certificate = new Certificate(array_pop($pending));
            if (isset($compared[$certificate->issuer])) {
                continue;
            }

            $hashed = $this->inDirectory($certificate->issuerHash());
            $bundled = $this->inBundle($certificate->issuer);
            if (count($hashed) > 1 || $hashed !== array_values($bundled)) {
                return false;
            }

            $compared[$certificate->issuer] = true;
            array_push($pending, ...$hashed); // an intermediate CA leads to another issuer
        }
        return $compared !== [];
    }

    /** @return list<string> those before the first missing suffix, where OpenSSL stops */
    private function inDirectory(string $hash): array
    {
        $certificates = [];
        for ($suffix = 0; in_array("$hash.$suffix", $this->files, strict: true); $suffix++) {
            $pem = (string) file_get_contents("$this->directory/$hash.$suffix");
            array_push($certificates, ...Certificate::decode($pem));
        }
        return array_values(array_unique($certificates));
    }

    /** @return array<string> */
    private function inBundle(string $subject): array
    {
        $matches = array_filter($this->bundled, static fn (string $der): bool => str_contains($der, $subject));
        return array_filter($matches, static fn (string $der): bool => (new Certificate($der))->subject === $subject);
    }
}
