/* Lets training.rs see which functions run. The program's code is mapped from the file DIRECTORY/<its command>, in
 * which functions begin with a breakpoint. The first call restores the original byte in that file. x86-64 only. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

static unsigned char *code;
static const unsigned char *original;

static void restore(int signal, siginfo_t *info, void *context) {
    greg_t *next = &((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    size_t offset = (unsigned char *)--*next - code;
    code[offset] = original[offset];
}

/* A breakpoint kills a thread that blocks its signal. jemalloc's thread blocks all, and runs functions that the linker
 * has folded with Rust's. */
int pthread_sigmask(int how, const sigset_t *signals, sigset_t *old) {
    int (*next)(int, const sigset_t *, sigset_t *) = dlsym(RTLD_NEXT, "pthread_sigmask");
    if (!signals) return next(how, NULL, old);
    sigset_t others = *signals;
    sigdelset(&others, SIGTRAP);
    return next(how, &others, old);
}

static int map_code(struct dl_phdr_info *program, size_t size, void *traced) {
    int own = open("/proc/self/exe", O_RDONLY);
    for (const ElfW(Phdr) *it = program->dlpi_phdr; it < program->dlpi_phdr + program->dlpi_phnum; it++) {
        if (it->p_type != PT_LOAD || !(it->p_flags & PF_X)) continue;
        size_t slack = it->p_vaddr % getpagesize(), length = it->p_filesz + slack;
        original = mmap(NULL, length, PROT_READ, MAP_PRIVATE, own, it->p_offset - slack);
        code = mmap((void *)(program->dlpi_addr + it->p_vaddr - slack), length, PROT_READ | PROT_WRITE | PROT_EXEC,
                    MAP_SHARED | MAP_FIXED, *(int *)traced, it->p_offset - slack);
        if (original == MAP_FAILED || code == MAP_FAILED) abort();
    }
    close(own);
    return 1;
}

__attribute__((constructor)) static void start(int count, char **arguments) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%s", DIRECTORY, count > 1 ? arguments[1] : "");
    int traced = open(path, O_RDWR);
    if (traced < 0) return;
    /* The handler of another signal may interrupt this one, and has a breakpoint too. */
    sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = restore, .sa_flags = SA_SIGINFO | SA_NODEFER}, NULL);
    dl_iterate_phdr(map_code, &traced);
    close(traced);
}
