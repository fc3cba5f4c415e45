// Usage: delayed-link MICROSECONDS [LOSS]. Run it in a private network namespace.
//
// Creates a device with the address 10.73.0.1. A packet for 10.73.0.2 comes back from that address after the delay, unless
// it is among the fraction LOSS that is dropped. The device disappears when the program ends.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

// Each packet starts with a header for offloading, which the IPv4 header follows.
enum { IP_AT = 10, SOURCE_AT = IP_AT + 12, DESTINATION_AT = IP_AT + 16, BYTES_MAX = 1 << 17 };
// TUN_F_USO4 and TUN_F_USO6, which older headers lack.
enum { UDP_SEGMENTATION = 0x20 | 0x40 };

struct held {
    struct held *next;
    int64_t due_us;
    size_t length;
    unsigned char bytes[];
};

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * INT64_C(1000000) + now.tv_nsec / 1000;
}

static void check(int result, const char *what) {
    if (result >= 0) return;
    perror(what);
    exit(1);
}

static void set_address(int control, unsigned long call, struct ifreq request, const char *address) {
    struct sockaddr_in value = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(address)};
    memcpy(&request.ifr_addr, &value, sizeof value);
    check(ioctl(control, call, &request), "cannot set the address");
}

static int create_device(int offloads) {
    struct ifreq request = {.ifr_name = "far", .ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    int device = open("/dev/net/tun", O_RDWR | O_NONBLOCK), control = socket(AF_INET, SOCK_DGRAM, 0);
    check(device, "cannot open /dev/net/tun");
    check(ioctl(device, TUNSETIFF, &request), "cannot create the device");
    // Whole batches of packets pass, as on a network card, so that the link costs little CPU time.
    if (offloads && ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4 | UDP_SEGMENTATION) < 0)
        fputs("warning: this kernel passes single packets, so the link may limit the throughput\n", stderr);
    set_address(control, SIOCSIFADDR, request, "10.73.0.1");
    set_address(control, SIOCSIFNETMASK, request, "255.255.255.0");
    // A user namespace may not lengthen the queue. The default holds 500 packets or batches.
    request.ifr_qlen = 20000;
    ioctl(control, SIOCSIFTXQLEN, &request);
    request.ifr_flags = IFF_UP;
    check(ioctl(control, SIOCSIFFLAGS, &request), "cannot start the device");
    return device;
}

// Copies a packet with its addresses swapped, which changes no checksum.
static struct held *mirrored(const unsigned char *bytes, size_t length, int64_t due_us) {
    struct held *packet = malloc(sizeof *packet + length);
    check(packet ? 0 : -1, "cannot hold a packet");
    *packet = (struct held){.due_us = due_us, .length = length};
    memcpy(packet->bytes, bytes, length);
    memcpy(packet->bytes + SOURCE_AT, bytes + DESTINATION_AT, 4);
    memcpy(packet->bytes + DESTINATION_AT, bytes + SOURCE_AT, 4);
    return packet;
}

int main(int count, char **arguments) {
    if (count < 2) return fputs("usage: delayed-link MICROSECONDS [LOSS]\n", stderr), 2;
    int64_t delay_us = atoll(arguments[1]);
    double loss = count > 2 ? atof(arguments[2]) : 0;
    // A loss must concern one packet, and not a whole batch.
    struct pollfd device = {.fd = create_device(loss == 0), .events = POLLIN};
    static unsigned char buffer[BYTES_MAX];
    struct held *oldest = NULL, **end = &oldest;
    puts("ready");
    fflush(stdout);
    for (;;) {
        for (ssize_t length; (length = read(device.fd, buffer, sizeof buffer)) > 0;) {
            if (length < DESTINATION_AT + 4 || buffer[IP_AT] >> 4 != 4 || drand48() < loss) continue;
            *end = mirrored(buffer, (size_t)length, now_us() + delay_us);
            end = &(*end)->next;
        }
        while (oldest && oldest->due_us <= now_us()) {
            struct held *packet = oldest;
            if (write(device.fd, packet->bytes, packet->length) < 0) perror("cannot deliver a packet");
            oldest = packet->next;
            if (!oldest) end = &oldest;
            free(packet);
        }
        int64_t wait_us = oldest ? oldest->due_us - now_us() : 0;
        if (wait_us < 0) wait_us = 0;
        struct timespec wait = {.tv_sec = wait_us / 1000000, .tv_nsec = wait_us % 1000000 * 1000};
        ppoll(&device, 1, oldest ? &wait : NULL, NULL);
    }
}
