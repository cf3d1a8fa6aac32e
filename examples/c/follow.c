/* Prints the keys that match a pattern, and then every change to them, once and in order.
 * It uses only libnats; see "Follow keys" in docs/nats.md.
 *
 *     cc -o follow follow.c -lnats        Debian: apt install libnats-dev
 *     ./follow 'app.>' nats://127.0.0.1:4222
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <nats/nats.h>

static void must(natsStatus s) {
    if (s != NATS_OK) {
        fprintf(stderr, "follow: %s\n", natsStatus_GetText(s));
        exit(1);
    }
}

/* Returns "" if the message lacks the header. The result lives as long as the message. */
static const char *header(natsMsg *m, const char *name) {
    const char *value;
    return m && natsMsgHeader_Get(m, name, &value) == NATS_OK ? value : "";
}

/* Each entry is the line "OP REVISION TIME TTL LENGTH KEY", the value, and a newline. */
static void print_entries(natsMsg *reply) {
    const char *data = natsMsg_GetData(reply);
    for (size_t at = 0, size = natsMsg_GetDataLength(reply); at < size;) {
        const char *field[7] = {data + at}; /* the last one is the value, which may contain any byte */
        for (int i = 1; i < 7; i++)
            field[i] = strpbrk(field[i - 1], " \n") + 1;
        size_t length = strtoul(field[4], NULL, 10);
        printf("%.*s%.*s ", (int)(field[2] - field[0]), field[0], (int)(field[6] - field[5] - 1), field[5]);
        fwrite(field[6], 1, length + 1, stdout);
        at = field[6] - data + length + 1;
    }
}

int main(int argc, const char **argv) {
    if (argc < 3) {
        fprintf(stderr, "usage: follow PATTERN URL...\n");
        return 2;
    }
    natsOptions *options;
    natsConnection *conn;
    must(natsOptions_Create(&options));
    must(natsOptions_SetServers(options, argv + 2, argc - 2));
    must(natsOptions_SetMaxReconnect(options, -1));
    must(natsOptions_SetPingInterval(options, 5000));
    must(natsConnection_Connect(&conn, options));

    natsMsg *previous = NULL; /* the last good reply, which holds the position */
    while (!natsConnection_IsClosed(conn)) {
        natsMsg *request, *reply = NULL;
        must(natsMsg_Create(&request, "kv.since", NULL, argv[1], strlen(argv[1])));
        must(natsMsgHeader_Set(request, "Kv-Follow", "5s"));
        if (previous)
            must(natsMsgHeader_Set(request, "Kv-Position", header(previous, "Watch-Position")));
        natsStatus s = NATS_CONNECTION_DISCONNECTED;
        if (!natsConnection_IsReconnecting(conn)) /* the library would save up an outage's requests */
            s = natsConnection_RequestMsg(&reply, conn, request, 10000);
        natsMsg_Destroy(request);
        if (!*header(reply, "Watch-Position")) {
            fprintf(stderr, "follow: may be out of date: %s\n", s == NATS_OK ? header(reply, "Nats-Service-Error") : natsStatus_GetText(s));
            natsMsg_Destroy(reply);
            nats_Sleep(1000);
            continue;
        }
        if (*header(reply, "Watch-Reset"))
            puts("reset"); /* forget your keys; the current values follow */
        print_entries(reply);
        if (*header(reply, "Kv-Last"))
            puts("consistent"); /* the store has had this state, but may have moved on */
        fflush(stdout);
        natsMsg_Destroy(previous);
        previous = reply;
    }
    must(NATS_CONNECTION_CLOSED);
}
