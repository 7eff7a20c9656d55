/* The type `CachedCall`: the hit of a cached function whose key is its name and its arguments (`loading.keys`).
 *
 * Each other call goes to the Python function that it stands for.
 */
#include "front.h"

enum { FUNCTION, MISSED, MAPPING, ABSENT, TRANSACTIONS, RUNS, GET_NAME, HEAD, PARTS };

typedef struct {
    PyObject_HEAD
    vectorcallfunc call;
    PyObject *parts[PARTS]; /* HEAD is NULL until the name of the function is final */
    Py_ssize_t parameters, room, hits;
} CachedCall;

/* As `KeyOf.quick`. NULL without an exception for other arguments. */
static PyObject *usual_key(const CachedCall *cached, PyObject *const *arguments, Py_ssize_t count)
{
    Py_ssize_t room = cached->room;
    for (Py_ssize_t i = 0; i < count; i++) {
        int overflow;
        if (PyUnicode_CheckExact(arguments[i]) && PyUnicode_IS_ASCII(arguments[i]))
            room -= PyUnicode_GET_LENGTH(arguments[i]);
        else if (!PyLong_CheckExact(arguments[i]) || PyLong_AsLongLongAndOverflow(arguments[i], &overflow) == INT64_MIN
                 || overflow)
            return NULL;
    }
    PyObject *key = room >= 0 ? PyTuple_New(count + 1) : NULL;
    for (Py_ssize_t i = 0; key != NULL && i <= count; i++)
        PyTuple_SET_ITEM(key, i, Py_NewRef(i == 0 ? cached->parts[HEAD] : arguments[i - 1]));
    return key;
}

/* Whether a context variable holds nothing. False with an exception, too. */
static int is_empty(PyObject *variable)
{
    PyObject *value = NULL;
    int empty = PyContextVar_Get(variable, NULL, &value) == 0 && value != NULL && PyObject_IsTrue(value) == 0;
    Py_XDECREF(value);
    return empty;
}

static PyObject *cached_call(PyObject *self, PyObject *const *arguments, size_t flags, PyObject *names)
{
    CachedCall *cached = (CachedCall *)self;
    PyObject **parts = cached->parts, *key = NULL;
    Py_ssize_t count = PyVectorcall_NARGS(flags);
    if (parts[HEAD] != NULL && names == NULL && count == cached->parameters
        && is_empty(parts[TRANSACTIONS]) && is_empty(parts[RUNS]))
        key = usual_key(cached, arguments, count);
    if (key == NULL)
        return PyErr_Occurred() ? NULL : PyObject_Vectorcall(parts[FUNCTION], arguments, flags, names);
    PyObject *lookup[] = {parts[MAPPING], key, parts[ABSENT]};
    PyObject *value = PyObject_VectorcallMethod(parts[GET_NAME], lookup, Py_ARRAY_LENGTH(lookup), NULL);
    if (value == parts[ABSENT])
        Py_SETREF(value, PyObject_CallOneArg(parts[MISSED], key));
    else if (value != NULL)
        cached->hits++;
    Py_DECREF(key);
    return value;
}

static PyObject *cached_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    PyObject *given[GET_NAME];
    if (!PyArg_ParseTuple(arguments, "OOOOO!O!:CachedCall", &given[FUNCTION], &given[MISSED], &given[MAPPING],
                          &given[ABSENT], &PyContextVar_Type, &given[TRANSACTIONS], &PyContextVar_Type, &given[RUNS]))
        return NULL;
    CachedCall *cached = (CachedCall *)type->tp_alloc(type, 0);
    if (cached == NULL)
        return NULL;
    cached->call = cached_call;
    for (int i = 0; i < GET_NAME; i++)
        cached->parts[i] = Py_NewRef(given[i]);
    if ((cached->parts[GET_NAME] = PyUnicode_InternFromString("get")) == NULL)
        Py_CLEAR(cached);
    return (PyObject *)cached;
}

static int cached_visit(CachedCall *cached, visitproc visit, void *arg)
{
    for (int i = 0; i < PARTS; i++)
        Py_VISIT(cached->parts[i]);
    return 0;
}

static void cached_free(CachedCall *cached)
{
    PyObject_GC_UnTrack(cached);
    for (int i = 0; i < PARTS; i++)
        Py_XDECREF(cached->parts[i]);
    Py_TYPE(cached)->tp_free(cached);
}

static PyObject *use_keys(CachedCall *cached, PyObject *arguments)
{
    PyObject *head;
    if (!PyArg_ParseTuple(arguments, "Unn:use_keys", &head, &cached->parameters, &cached->room))
        return NULL;
    Py_XSETREF(cached->parts[HEAD], Py_NewRef(head));
    Py_RETURN_NONE;
}

PyTypeObject CachedCallType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.CachedCall",
    .tp_doc = "CachedCall(function, missed, mapping, missing, transactions, runs): `missed` gets the key of a miss.",
    .tp_basicsize = sizeof(CachedCall),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_HAVE_VECTORCALL,
    .tp_new = cached_new,
    .tp_traverse = (traverseproc)cached_visit,
    .tp_dealloc = (destructor)cached_free,
    .tp_call = PyVectorcall_Call,
    .tp_vectorcall_offset = offsetof(CachedCall, call),
    .tp_members = (PyMemberDef[]){{"hits", T_PYSSIZET, offsetof(CachedCall, hits)}, {NULL}},
    .tp_methods = (PyMethodDef[]){{"use_keys", METHOD(use_keys), METH_VARARGS}, {NULL}},
};
