// Makes the system calls of a node fail or hang, as the file `disk-fault` in its working directory
// says, and its reads of the sectors in `disk-bad-sectors` fail. disks.py compiles it, and loads it
// with LD_PRELOAD.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

static int is_active(const char *calls, const char *how) {
    char active[64] = "", wanted[64];
    int file = syscall(SYS_openat, AT_FDCWD, "disk-fault", O_RDONLY);
    if (file < 0) return 0;
    ssize_t length = read(file, active, sizeof active - 1);
    close(file);

    snprintf(wanted, sizeof wanted, "%s %s", calls, how);
    return length > 0 && strcmp(active, wanted) == 0;
}

// Waits while these calls hang. If they fail, sets errno and returns true.
static int fails(const char *calls) {
    while (is_active(calls, "hang")) usleep(50000);

    int is_refused = strcmp(calls, "reads") != 0 && is_active("filesystem", "readonly");
    if (!is_refused && !is_active(calls, "fail")) return 0;
    errno = is_refused ? EROFS : EIO;
    return 1;
}

// If a read touches a bad sector, sets errno and returns true. Each line has an inode and an offset.
static int is_bad(int file, size_t count, off64_t offset) {
    FILE *list = fopen("disk-bad-sectors", "r");
    if (!list) return 0;

    struct stat status = {};
    fstat(file, &status);

    int touches = 0;
    ino_t inode;
    off64_t sector;
    while (fscanf(list, "%lu %ld", &inode, &sector) == 2) {
        int overlaps = offset < sector + 512 && sector < offset + (off64_t)count;
        touches |= inode == status.st_ino && overlaps;
    }
    fclose(list);

    if (touches) errno = EIO;
    return touches;
}

ssize_t pread64(int file, void *bytes, size_t count, off64_t offset) {
    if (is_bad(file, count, offset)) return -1;
    return fails("reads") ? -1 : syscall(SYS_pread64, file, bytes, count, offset);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    return fails("writes") ? -1 : syscall(SYS_pwrite64, file, bytes, count, offset);
}

int fsync(int file) { return fails("syncs") ? -1 : syscall(SYS_fsync, file); }

int fdatasync(int file) { return fails("syncs") ? -1 : syscall(SYS_fdatasync, file); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);

    if ((flags & O_ACCMODE) != O_RDONLY && is_active("filesystem", "readonly")) {
        errno = EROFS;
        return -1;
    }
    return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
}

static long write_vector(long file, long parts, long count, long offset) {
    long written = fails("writes") ? -1 : syscall(SYS_pwritev2, file, parts, count, offset, 0, 0);
    return written < 0 ? -errno : written;
}

static void on_pwritev(int signal, siginfo_t *info, void *context) {
    int saved = errno;
    mcontext_t *machine = &((ucontext_t *)context)->uc_mcontext;
#if defined(__x86_64__)
    greg_t *r = machine->gregs;
    r[REG_RAX] = write_vector(r[REG_RDI], r[REG_RSI], r[REG_RDX], r[REG_R10]);
#else
    unsigned long long *r = machine->regs;
    r[0] = write_vector(r[0], r[1], r[2], r[3]);
#endif
    errno = saved;
}

// The node calls pwritev without the C library, so the kernel must divert it to `on_pwritev`.
__attribute__((constructor)) static void divert_pwritev(void) {
    struct sigaction action = {.sa_sigaction = on_pwritev, .sa_flags = SA_SIGINFO};
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};

    if (sigaction(SIGSYS, &action, NULL) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("the disk shim cannot divert pwritev");
        exit(1);
    }
}
