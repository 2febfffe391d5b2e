/*
 * Linked into the static binary, so that it resolves host names with /etc/hosts and DNS only.
 *
 * A statically linked glibc still reads the host's /etc/nsswitch.conf, and loads the NSS modules that it names (myhostname,
 * resolve, mdns4_minimal, ...). Those modules load the host's libc.so.6, which crashes the process unless it is the same
 * version as the linked one. The `files` and `dns` services are part of glibc itself, and load nothing.
 */

#include <nss.h>

#if !__GLIBC_PREREQ(2, 34)
#error "the static binary must be built with glibc 2.34 or later, which has the files and dns services built in"
#endif

__attribute__((constructor)) static void use_built_in_services(void) {
    __nss_configure_lookup("hosts", "files dns");
}
