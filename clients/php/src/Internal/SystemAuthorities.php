<?php

declare(strict_types=1);

namespace Qserver\Internal;

/**
 * Finds a cheap way to the CAs that PHP trusts by default.
 *
 * OpenSSL trusts both a bundle and a directory, which usually hold the same CAs. It parses the whole bundle for each
 * connection, but reads from the directory only the CA that it needs.
 *
 * @internal
 */
final class SystemAuthorities
{
    /** Returns the directory, if PHP trusts it and it agrees with the bundle. A stale hash may still hide a CA. */
    public static function directory(): ?string
    {
        if (PHP_OS_FAMILY === 'Windows' || !extension_loaded('openssl')) { // Windows has its own store
            return null;
        }
        if (ini_get('openssl.cafile') !== '' || ini_get('openssl.capath') !== '') { // either replaces both defaults
            return null;
        }

        ['default_cert_file' => $bundle, 'default_cert_dir' => $directory] = openssl_get_cert_locations();
        set_error_handler(static fn (): bool => true); // the paths may be missing, or outside open_basedir
        try {
            $usable = self::isInEffect($bundle, 'SSL_CERT_FILE')
                && self::isInEffect($directory, 'SSL_CERT_DIR')
                && self::canReplace($directory, $bundle);
            return $usable ? $directory : null;
        } finally {
            restore_error_handler();
        }
    }

    /** Other paths are left to OpenSSL, which ignores the variables in a privileged program, as after setcap. */
    private static function isInEffect(string $default, string $variable): bool
    {
        $chosen = getenv($variable, local_only: true); // OpenSSL does not see FastCGI's parameters
        return $chosen === false || ($chosen !== '' && realpath($chosen) === realpath($default));
    }

    /**
     * OpenSSL consults the directory only for subjects that the bundle lacks. So for each of the bundle's subjects, the
     * directory must have the same certificates: another one may be a CA that has since been replaced.
     */
    private static function canReplace(string $directory, string $bundle): bool
    {
        $text = file_get_contents($bundle);
        if ($text === false || str_contains($text, 'BEGIN TRUSTED')) { // such an entry can distrust a CA
            return false;
        }

        // Certificates are compared as text, because parsing them is what takes the time.
        preg_match_all('/-----BEGIN [^-]*+-----[^-]*+(?:-----END [^-]*+-----)?/', $text, $blocks);
        $bundled = array_flip($blocks[0]);
        $found = [];
        foreach (self::readBySubject($directory) as $certificates) {
            $shared = array_intersect_key($certificates, $bundled);
            if ($shared !== [] && $shared !== $certificates) {
                return false;
            }
            $found += $shared;
        }
        return $bundled !== [] && count($found) === count($bundled);
    }

    /** @return array<array<string, true>> sets of certificates, by the hash of their subject */
    private static function readBySubject(string $directory): array
    {
        $subjects = [];
        foreach (preg_grep('/^[0-9a-f]{8}\.\d+$/', scandir($directory, SCANDIR_SORT_NONE) ?: []) as $name) {
            $text = (string) file_get_contents("$directory/$name");
            $certificate = rtrim((string) strstr($text, '-----'));
            $subjects[substr($name, 0, 8)][$certificate] = true;
        }
        return $subjects;
    }
}
