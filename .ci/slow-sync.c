// A library for LD_PRELOAD. Adds the number of milliseconds in the file $SYNC_DELAY to each sync.
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static int slowly(long call, int fd) {
    FILE *file = fopen(getenv("SYNC_DELAY"), "re");
    int ms = 0;
    if (file && fscanf(file, "%d", &ms) == 1) usleep(ms * 1000);
    if (file) fclose(file);
    return syscall(call, fd);
}
int fsync(int fd) { return slowly(SYS_fsync, fd); }
int fdatasync(int fd) { return slowly(SYS_fdatasync, fd); }
